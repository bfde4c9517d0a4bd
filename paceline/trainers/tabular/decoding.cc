#include "paceline/trainers/tabular/decoding.h"

#include <algorithm>
#include <cerrno>
#include <cstdint>
#include <memory>
#include <utility>

#include <iconv.h>

#include "paceline/base/text.h"

namespace paceline::trainers {
namespace {

using Converter = std::shared_ptr<void>;

// Python's names of encodings have further marks, such as latin-1, euc_kr and utf-8-sig.
Result<Converter> open_converter(const std::string& encoding) {
  std::string bare = encoding.substr(0, encoding.find("-sig"));
  std::erase_if(bare, [](char c) { return c == '-' || c == '_'; });
  for (const std::string& name : {encoding, bare}) {
    // An empty name would mean the encoding of the locale, which differs between machines.
    if (name.empty()) break;
    iconv_t handle = iconv_open("UTF-8", name.c_str());
    if (reinterpret_cast<std::intptr_t>(handle) != -1) return Converter(handle, iconv_close);
  }
  return invalid(cat("unknown encoding ", quoted_cell(encoding)),
                 "use a name that `iconv -l` lists, such as windows-1252", "data.encoding");
}

// glibc accepts code points above U+10FFFF, which JSON cannot hold.
std::size_t find_beyond_unicode(std::string_view text) {
  for (std::size_t at = 0; at < text.size(); ++at) {
    if (static_cast<unsigned char>(text[at]) >= 0xF4 && text.substr(at, 2) >= "\xF4\x90") return at;
  }
  return text.size();
}

// Moves all whole characters from `raw` to `text`. Returns false at an invalid one.
bool convert_text(const Converter& converter, std::string& raw, std::string& text, bool is_last) {
  constexpr std::size_t kMaxGrowth = 12;  // One byte of TSCII gives up to four characters.
  text.resize(kMaxGrowth * (raw.size() + 1));
  char* from = raw.data();
  char* to = text.data();
  std::size_t unread = raw.size();
  std::size_t room = text.size();
  const bool is_valid =
      iconv(converter.get(), &from, &unread, &to, &room) != SIZE_MAX || errno == EINVAL;
  // windows-1255 and windows-1258 hold a letter back, because an accent may follow.
  if (is_last) iconv(converter.get(), nullptr, nullptr, &to, &room);
  raw.erase(0, raw.size() - unread);
  const std::size_t written = text.size() - room;
  text.resize(find_beyond_unicode({text.data(), written}));
  return is_valid && text.size() == written && (!is_last || raw.empty());
}

tl::unexpected<Error> wrong_encoding(const std::string& encoding, std::string place) {
  return fail(Code::Corruption, cat("the text is not ", encoding),
              "name its encoding, for example with --set data.encoding=windows-1252",
              std::move(place));
}

class Decoder {
 public:
  Decoder(ByteStream bytes, Converter converter, std::string encoding, std::string name)
      : bytes_(std::move(bytes)),
        converter_(std::move(converter)),
        encoding_(std::move(encoding)),
        name_(std::move(name)) {}

  Result<std::size_t> operator()(std::span<char> buffer) {
    while (delivered_ == text_.size() && !is_at_end_) {
      if (auto ok = decode_more(); !ok) return fail(ok.error());
    }
    const std::size_t count = text_.copy(buffer.data(), buffer.size(), delivered_);
    delivered_ += count;
    return count;
  }

 private:
  Status decode_more() {
    constexpr std::size_t kChunkBytes = 1U << 14U;
    const std::size_t kept = raw_.size();
    raw_.resize(kept + kChunkBytes);
    const auto count = bytes_.read(std::span(raw_).subspan(kept));
    if (!count) return fail(count.error());
    raw_.resize(kept + *count);
    is_at_end_ = *count == 0;
    delivered_ = 0;
    const bool is_valid = convert_text(converter_, raw_, text_, is_at_end_);
    line_ += std::ranges::count(text_, '\n');
    if (is_valid) return {};
    return wrong_encoding(encoding_, cat(name_, ":", line_));
  }

  ByteStream bytes_;
  Converter converter_;
  std::string encoding_;
  std::string name_;
  std::string raw_;  // The start of a character that the next chunk completes.
  std::string text_;
  std::size_t delivered_ = 0;  // Offset in `text_`.
  std::int64_t line_ = 1;
  bool is_at_end_ = false;
};

}  // namespace

Result<ByteStream> decode_stream(ByteStream bytes, const std::string& encoding,
                                 const std::string& name) {
  const auto converter = open_converter(encoding);
  if (!converter) return fail(converter.error());
  auto progress = bytes.progress;
  return ByteStream{Decoder(std::move(bytes), *converter, encoding, name), std::move(progress)};
}

Result<std::string> decode_text(std::string_view text, const std::string& encoding,
                                const std::string& name) {
  const auto converter = open_converter(encoding);
  if (!converter) return fail(converter.error());
  std::string raw(text);
  std::string decoded;
  if (convert_text(*converter, raw, decoded, true)) return decoded;
  return wrong_encoding(encoding, name);
}

}  // namespace paceline::trainers
