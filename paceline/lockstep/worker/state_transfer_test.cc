#include "paceline/lockstep/worker/worker_test.h"

namespace paceline::lockstep::state_transfer_test {

using StateTransferTest = WorkerFixture;

TEST_F(StateTransferTest, OnlyTheBackupOutlivesALink) {
  core::Outputs transfer;
  core::Outbox out;
  out.begin({}, transfer);
  const Payload bytes = pack({.floats = 1}, std::vector<float>{7}, pool);
  send_replica(worker_node({0}), 1, std::nullopt, {{.step = 5}, bytes, bytes}, 1U << 20U, out);
  for (const core::Output& output : transfer)
    receive(std::get<core::Send>(output).message, std::get<core::Send>(output).payload);
  receive(protocol::ReplicaOffer{.number = 2, .state_bytes = 4, .load_round = 1});
  input(core::PeerDown{kCoordinator});
  input(core::PeerUp{kCoordinator});
  EXPECT_EQ(sent<protocol::Backup>().at(1).position->step, 5U);
  receive(round(1, Mode::Alone));
  EXPECT_EQ(next(), Action::Train);
}

}  // namespace paceline::lockstep::state_transfer_test
