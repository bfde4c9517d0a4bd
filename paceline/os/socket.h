#pragma once

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <system_error>

// The calls on sockets that Asio does not have. Only await_socket() blocks.
namespace paceline::os {

// Child processes must not inherit a socket, or its link would stay open when its owner dies.
void close_on_exec(int file);

// Turns off Nagle's delay, and makes the kernel notice a vanished peer within `timeout`. It does
// nothing to a Unix socket.
void tune_tcp(int socket, std::chrono::milliseconds timeout);

// The socket counts as readable only with that many bytes, or at its end.
void set_low_water(int socket, std::size_t bytes);

// These two act on all descriptors of the socket, also in other processes.
void end_writing(int socket);
void end_connection(int socket);

enum class Ready : std::uint8_t { ToRead, ToWrite };
// Waits until the socket is ready or the time is over. Returns false if `interrupt` is readable.
bool await_socket(int socket, Ready ready, int interrupt, std::chrono::milliseconds timeout);

struct Transferred {
  std::error_code error = {};
  std::size_t bytes = 0;
  // A descriptor that came with the bytes, owned by the caller. -1 if the kernel had to drop it.
  std::optional<int> file = {};
};
Transferred receive_some(int socket, std::span<std::byte> space);
Transferred send_some(int socket, std::span<const std::byte> bytes);

// ---- Unix sockets ----

Transferred receive_with_file(int socket, std::span<std::byte> space);
// The peer gets a copy of the descriptor if at least one byte is sent.
Transferred send_with_file(int socket, std::span<const std::span<const std::byte>> parts, int file);

// Returns the kernel's memory, in bytes, that holds what the peer has not read yet.
std::optional<std::size_t> unread_by_peer(int socket);
// Returns false if the peer has closed its socket, and not only ended its writing.
bool is_read_by_peer(int socket);
// Returns a descriptor that becomes readable when the peer's process ends. The caller owns it. It
// is -1 before Linux 5.3, and for a process in another namespace.
int open_peer_process(int socket);

}  // namespace paceline::os
