#include "paceline/parameter_server/worker/session.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace paceline::parameter_server {
namespace session_test {

TEST(Session, KeepsItsRoundsThroughALostLinkOnlyIfItWasTraining) {
  Session session;
  for (const auto event : {SessionEvent::LinkUp, SessionEvent::Welcome}) session.apply(event);
  EXPECT_FALSE(next_state(session.state(), SessionEvent::LinkDown)) << "it must abandon first";
  for (const auto event : {SessionEvent::Prepared, SessionEvent::LinkDown}) session.apply(event);
  EXPECT_TRUE(session.is_ready() && !session.is_linked());
  session.apply(SessionEvent::LinkUp);
  EXPECT_TRUE(session.is_ready() && session.is_linked() && !session.is_welcome());
  EXPECT_EQ(next_state(session.state(), SessionEvent::Welcome), SessionState::Training);
  EXPECT_EQ(next_state(session.state(), SessionEvent::Abandon), SessionState::Joining);
}

}  // namespace session_test
}  // namespace paceline::parameter_server
