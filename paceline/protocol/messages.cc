#include "paceline/protocol/messages.h"

#include <array>
#include <utility>

namespace paceline::protocol {
namespace {

template <typename T>
MessageVariant move_from(void* message) {
  return MessageVariant(std::in_place_type<T>, std::move(*static_cast<T*>(message)));
}

template <typename... Types>
constexpr auto movers_of(const std::variant<Types...>*) {
  return std::array{&move_from<Types>...};
}
constexpr auto kMovers = movers_of(static_cast<MessageVariant*>(nullptr));

}  // namespace

Message::Message(std::size_t index, void* message) : MessageVariant(kMovers[index](message)) {}
Message::Message() = default;
Message::Message(const Message&) = default;
Message::Message(Message&&) noexcept = default;
Message& Message::operator=(const Message&) = default;
Message& Message::operator=(Message&&) noexcept = default;
Message::~Message() = default;

bool Message::operator==(const Message& other) const {
  return static_cast<const MessageVariant&>(*this) == static_cast<const MessageVariant&>(other);
}

}  // namespace paceline::protocol
