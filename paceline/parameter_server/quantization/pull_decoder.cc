#include "paceline/parameter_server/quantization/pull_decoder.h"

#include <algorithm>
#include <utility>

#include "paceline/parameter_server/quantization/pull_codec.h"
#include "paceline/parameter_server/shards.h"
#include "paceline/processing/residence.h"

namespace paceline::parameter_server {

PullDecoder::PullDecoder(core::Outbox& out, BufferPool& pool, std::span<const Tensor> tensors,
                         std::span<const protocol::Shard> shards, Payload own,
                         processing::Processor& processor)
    : out_(out), pool_(pool), processor_(processor), own_(std::move(own)) {
  for (const protocol::Shard& shard : shards) {
    shards_.push_back({parts_in(tensors, shard.begin, shard.begin + shard.count),
                       dense_count_in(tensors, shard.begin, shard.count) * sizeof(float),
                       shard.begin * sizeof(float)});
  }
}

Payload PullDecoder::decode(std::uint32_t server, const protocol::Parameters& head,
                            Payload payload) {
  Shard& shard = shards_[server];
  const protocol::PullFormat& format = head.format;
  pulled_bytes_ += head.rows.bytes + size_of(payload);
  plain_bytes_ += head.rows.bytes + shard.plain_size;
  if (format.is_own && own_) payload = slice(own_, shard.offset, shard.plain_size);
  if (shard.plain_size == 0) return pool_.take(0);  // The shard has only tables.
  if (!is_quantized(format.compression.type)) shard.view = nullptr;
  if (format.view == 0) return payload;

  const std::size_t exact_size = format.has_exact ? shard.plain_size : 0;
  const bool is_late = format.server_process == shard.server_process && format.view < shard.number;
  if (is_late || size_of(payload) < exact_size) return nullptr;
  Payload view =
      next_view(shard, format, slice(payload, exact_size, size_of(payload) - exact_size));
  if (!view) {
    out_.send(server_node(server), protocol::Pull{head.incarnation, head.step, format.view});
    return nullptr;
  }
  shard.server_process = format.server_process;
  shard.number = format.view;
  shard.view = view;
  return view;
}

Payload PullDecoder::next_view(const Shard& shard, const protocol::PullFormat& format,
                               const Payload& encoded) {
  if (shard.has(format.server_process, format.view)) return shard.view;
  if (format.base == 0)
    return size_of(encoded) == shard.plain_size ? processing::upload(processor_, encoded) : nullptr;
  if (!shard.has(format.server_process, format.base) || !encoded) return nullptr;
  if (!is_quantized(format.compression.type)) return nullptr;
  const PullCodec codec(format.compression, shard.parts, processor_);
  if (size_of(encoded) % codec.size() != 0) return nullptr;

  // The compute thread and the cached model may still read the old view.
  const MutablePayload view = processing::take(processor_, shard.plain_size, pool_);
  std::span<const float> base = floats(shard.view);
  for (std::size_t at = 0; at < size_of(encoded); at += codec.size()) {
    codec.decode(encoded->bytes().subspan(at, codec.size()), base, floats(view));
    base = floats(view);
  }
  return view;
}

void PullDecoder::keep_exact(std::uint32_t server, const protocol::PullFormat& format,
                             const Payload& payload) {
  Shard& shard = shards_[server];
  shard.exact = slice(payload, 0, format.view != 0 && format.has_exact ? shard.plain_size : 0);
}

std::vector<Payload> PullDecoder::take_exact() {
  std::vector<Payload> exact;
  if (std::ranges::none_of(shards_, [](const Shard& shard) { return !!shard.exact; })) return exact;
  for (Shard& shard : shards_) {
    if (shard.plain_size == 0) shard.exact = pool_.take(0);
    if (shard.exact) exact.push_back(std::exchange(shard.exact, nullptr));
  }
  if (exact.size() < shards_.size()) exact.clear();
  return exact;
}

void PullDecoder::report_traffic(protocol::Progress& progress) {
  progress.pulled_bytes = std::exchange(pulled_bytes_, 0);
  progress.plain_bytes += std::exchange(plain_bytes_, 0);
}

}  // namespace paceline::parameter_server
