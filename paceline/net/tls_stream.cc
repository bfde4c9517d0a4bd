#include <algorithm>
#include <memory>
#include <new>
#include <utility>

#include <asio/error.hpp>
#include <asio/post.hpp>
#include <asio/ssl/error.hpp>
#include <openssl/err.h>
#include <openssl/ssl.h>

#include "paceline/net/stream.h"
#include "paceline/net/tls_context.h"

namespace paceline::net {
namespace {

// OpenSSL encrypts into a buffer and decrypts from another one, and the socket moves whole buffers.
// asio::ssl::stream makes a system call for each record of 16 KiB, which costs more than AES does.
class TlsStream final : public Stream {
 public:
  TlsStream(Socket socket, std::shared_ptr<TlsContext> context)
      : socket_(std::move(socket)),
        context_(std::move(context)),
        ssl_(SSL_new(context_->context.native_handle()), SSL_free) {
    BIO* inner = nullptr;
    BIO* outer = nullptr;
    if (!ssl_ || BIO_new_bio_pair(&inner, kBuffer, &outer, kBuffer) != 1) throw std::bad_alloc();
    SSL_set_bio(ssl_.get(), inner, inner);
    wire_.reset(outer);
  }

  void secure(bool as_client, Done done) override {
    as_client ? SSL_set_connect_state(ssl_.get()) : SSL_set_accept_state(ssl_.get());
    asio::post(socket_.get_executor(), [this, done = std::move(done)] { shake_hands(done); });
  }

  void read_some(std::span<std::byte> space, IoDone done) override {
    std::size_t n = 0;
    const std::error_code error = decrypt(space, n);
    if (error == asio::error::would_block) return receive_and_decrypt(space, std::move(done));
    asio::post(socket_.get_executor(), [done = std::move(done), error, n] { done(error, n); });
  }

  void write_some(std::span<const asio::const_buffer> buffers, IoDone done) override {
    std::size_t n = 0;
    std::error_code error;
    for (const asio::const_buffer& buffer : buffers.first(std::min(buffers.size(), kMaxParts))) {
      const std::size_t size = std::min(buffer.size(), kMaxWrite - n);
      if (size == 0 || error) continue;
      ERR_clear_error();
      error = error_of(SSL_write(ssl_.get(), buffer.data(), static_cast<int>(size)));
      n += size;
    }
    if (error || n == 0) {
      return asio::post(socket_.get_executor(),
                        [done = std::move(done), error] { done(error, 0); });
    }
    send([done = std::move(done), n](const std::error_code& sent) { done(sent, sent ? 0 : n); });
  }

  Socket& socket() override { return socket_; }

 private:
  static constexpr std::size_t kMaxWrite = 128U << 10U;  // bytes
  static constexpr std::size_t kMaxParts = 64;
  static constexpr std::size_t kBuffer = kMaxWrite + (4U << 10U);  // A record adds 22 bytes.

  // `result` is that of the last call of OpenSSL. would_block means that it needs more bytes.
  std::error_code error_of(int result) const {
    const int kind = SSL_get_error(ssl_.get(), result);
    if (kind == SSL_ERROR_NONE) return {};
    if (kind == SSL_ERROR_WANT_READ) return asio::error::would_block;
    if (kind == SSL_ERROR_ZERO_RETURN) return asio::error::eof;
    const auto code = static_cast<int>(ERR_get_error());
    if (code == 0) return asio::ssl::error::unexpected_result;
    return {code, asio::error::get_ssl_category()};
  }

  // If the handshake fails, the peer still gets the alert that says why.
  void shake_hands(const Done& done) {
    ERR_clear_error();
    const std::error_code state = error_of(SSL_do_handshake(ssl_.get()));
    send([this, state, done](const std::error_code& sent) {
      if (state && state != asio::error::would_block) return done(state);
      if (sent || !state) return done(sent);
      receive(
          [this, done](const std::error_code& error) { error ? done(error) : shake_hands(done); });
    });
  }

  // Decrypts all records that have arrived. If that gives bytes, an error waits for the next call.
  std::error_code decrypt(std::span<std::byte> space, std::size_t& n) {
    while (n < space.size() && !read_error_) {
      std::size_t size = 0;
      ERR_clear_error();
      const std::error_code error =
          error_of(SSL_read_ex(ssl_.get(), space.data() + n, space.size() - n, &size));
      if (error == asio::error::would_block) return n > 0 ? std::error_code() : error;
      read_error_ = error;
      n += size;
    }
    return n > 0 ? std::error_code() : read_error_;
  }

  void receive_and_decrypt(std::span<std::byte> space, IoDone done) {
    receive([this, space, done = std::move(done)](std::error_code error) {
      std::size_t n = 0;
      if (!error) error = decrypt(space, n);
      error == asio::error::would_block ? receive_and_decrypt(space, done) : done(error, n);
    });
  }

  // OpenSSL has taken all earlier bytes, so the whole buffer is free.
  void receive(Done done) {
    char* room = nullptr;
    const auto size = static_cast<std::size_t>(std::max(BIO_nwrite0(wire_.get(), &room), 0));
    socket_.async_read_some(
        asio::buffer(room, size),
        [this, done = std::move(done)](const std::error_code& error, std::size_t n) {
          char* filled = nullptr;
          if (n > 0) BIO_nwrite(wire_.get(), &filled, static_cast<int>(n));
          done(error);
        });
  }

  // Sends all bytes that OpenSSL has encrypted. Without any, it calls `done` at once.
  void send(Done done) {
    if (BIO_ctrl_pending(wire_.get()) == 0) return done({});
    char* bytes = nullptr;
    const auto size = static_cast<std::size_t>(BIO_nread0(wire_.get(), &bytes));
    socket_.async_write_some(
        asio::buffer(bytes, size),
        [this, done = std::move(done)](const std::error_code& error, std::size_t n) {
          char* sent = nullptr;
          if (n > 0) BIO_nread(wire_.get(), &sent, static_cast<int>(n));
          error ? done(error) : send(done);
        });
  }

  Socket socket_;
  std::shared_ptr<TlsContext> context_;
  std::unique_ptr<SSL, decltype(&SSL_free)> ssl_;
  std::unique_ptr<BIO, decltype(&BIO_free)> wire_{nullptr,
                                                  BIO_free};  // the socket's end of the pair
  std::error_code read_error_;
};

}  // namespace

std::unique_ptr<Stream> make_tls_stream(Socket socket, std::shared_ptr<TlsContext> context) {
  return std::make_unique<TlsStream>(std::move(socket), std::move(context));
}

}  // namespace paceline::net
