#pragma once

#include <cstdint>
#include <string>
#include <utility>
#include <vector>

#include "paceline/base/random.h"
#include "paceline/protocol/codec.h"

// Messages with random contents, for tests: every field, small values and the largest allowed.
namespace paceline::protocol::testing {

class MessageGenerator {
 public:
  explicit MessageGenerator(Rng rng) : rng_(rng) {}

  // type: 1 to kTypes.
  Message message(std::uint32_t type) {
    return by_index(type - 1, std::make_index_sequence<kTypes>());
  }

 private:
  template <std::size_t... kIndices>
  Message by_index(std::size_t index, std::index_sequence<kIndices...>) {
    Message message;
    ((index == kIndices ? void(message = make<std::variant_alternative_t<kIndices, Message>>())
                        : void()),
     ...);
    return message;
  }

  template <typename M>
  M make() {
    M m;
    fill(m);
    return m;
  }

  std::uint64_t number() {
    switch (rng_.below(3)) {
      case 0:
        return rng_.below(4);
      case 1:
        return ~std::uint64_t{0} - rng_.below(2);
      default:
        return rng_.next() >> rng_.below(64);
    }
  }
  std::uint32_t index() {
    return static_cast<std::uint32_t>(rng_.chance(1, 4) ? kMaxIndex - 1 : rng_.below(5));
  }
  double real() { return (rng_.unit() - 0.5) * 1e6; }
  float single() { return static_cast<float>(real()); }
  std::vector<float> singles() {
    std::vector<float> list(rng_.below(3));
    for (float& item : list) item = single();
    return list;
  }
  bool flag() { return rng_.chance(1, 2); }
  std::string text() {
    std::string text(rng_.chance(1, 8) ? kMaxText : rng_.below(40), '\0');
    for (char& c : text) c = static_cast<char>(rng_.below(256));
    return text;
  }
  PushId push() { return {WorkerId{index()}, number(), number()}; }
  NodeId node() { return {static_cast<Role>(rng_.below(5)), index()}; }
  std::vector<PushId> pushes() {
    std::vector<PushId> list(rng_.below(6));
    for (PushId& item : list) item = push();
    return list;
  }
  Coding coding() { return {text(), index(), number()}; }
  OptimizerConfig rule() { return {text(), real(), flag(), real(), real(), real(), real()}; }
  std::vector<OptimizerConfig> rules() {
    std::vector<OptimizerConfig> list(rng_.below(3));
    for (OptimizerConfig& item : list) item = rule();
    return list;
  }
  Compression compression() { return static_cast<Compression>(rng_.below(4)); }
  Range range() { return {rng_.below(kMaxSamples / 2), rng_.below(kMaxSamples / 2)}; }
  RunProgress standing() {
    RunProgress standing{number(), number(), {}};
    for (auto n = rng_.below(4); n > 0; --n) standing.settled.push_back(range());
    if (flag()) standing.policy = {number(), number(), rng_.unit(), rng_.unit()};
    return standing;
  }
  TensorKind kind() { return static_cast<TensorKind>(rng_.below(3)); }
  std::vector<Tensor> tensors() {
    std::vector<Tensor> list(rng_.below(4));
    for (Tensor& item : list) {
      item = {text(), {}, kind(), text(), {}, index()};
      for (auto n = rng_.below(4); n > 0; --n) item.shape.push_back(1 + rng_.below(9));
      for (auto n = rng_.below(3); n > 0; --n) item.aliases.push_back(text());
    }
    return list;
  }
  std::vector<ShardPart> parts() {
    std::vector<ShardPart> list(rng_.below(4));
    for (ShardPart& item : list) item = {floats(), kind(), index()};
    return list;
  }
  std::vector<TensorShape> shapes() {
    std::vector<TensorShape> list(rng_.below(4));
    for (TensorShape& item : list) item = {1 + rng_.below(9), 1 + rng_.below(9)};
    return list;
  }
  std::vector<Ranks> ranks() {
    std::vector<Ranks> list(rng_.below(4));
    for (Ranks& item : list) item = {index(), index()};
    return list;
  }
  std::uint64_t floats() { return rng_.below(kMaxFloats / 2 + 1); }

  void fill(Register& m) {
    m = {number(), text(), number(), number(), standing()};
    for (auto n = rng_.below(4); n > 0; --n) {
      m.given.push_back({{node(), number(), number()}, number(), flag(), flag()});
    }
  }
  void fill(Join& m) {
    m = {number(), number(), floats(), number(), tensors(),
         text(),   number(), text(),   rules(),  text()};
    if (flag()) m.local_steps = number();
    m.start = text();
    m.max_steps = number();
    m.has_trained = flag();
    if (flag()) m.in_flight = {{make<Lease>()}, {range(), range()}, number(), flag()};
  }
  void fill(Welcome& m) {
    m = {number(), number(), {}, flag(), number(), coding(), rule(), compression(), text()};
    for (auto n = rng_.below(4); n > 0; --n) {
      m.shards.push_back({index(), text(), floats(), floats()});
    }
  }
  void fill(Expelled& m) { m = {number(), text()}; }
  void fill(Configure& m) {
    m = {floats(), floats(), rules(), parts(), coding(), shapes(), number(), compression()};
  }
  void fill(Initialise& m) { m = {number(), singles(), standing()}; }
  void fill(Initialised&) {}
  void fill(Ready& m) { m = {number()}; }
  void fill(Lease& m) {
    const Range first = range();
    m = {number(), number(), first.begin, first.count, 1 + index(), number(),
         single(), number(), {},          number(),    flag()};
    for (auto n = rng_.below(4); n > 0; --n) m.further.push_back(range());
  }
  void fill(Parameters& m) { m = {number(), number(), number(), ranks(), singles()}; }
  void fill(Pull& m) { m = {number(), number()}; }
  void fill(Push& m) { m = {push(), number(), number(), number(), singles(), number()}; }
  void fill(PushAck& m) { m = {push()}; }
  void fill(PushQuery& m) { m = {push()}; }
  void fill(PushMissing& m) { m = {push()}; }
  void fill(PushRefused& m) { m = {push(), text()}; }
  void fill(Dropped& m) { m = {push(), flag()}; }
  void fill(Held& m) { m = {push(), number(), number(), number(), number()}; }
  void fill(Decide& m) {
    m = {number(), {}, pushes(), {}, number(), standing()};
    for (auto n = rng_.below(4); n > 0; --n) {
      const std::uint64_t largest = rng_.below(9);
      m.updates.push_back({pushes(), largest * (1 + rng_.below(9)), largest, single(),
                           static_cast<float>(rng_.unit()), std::nullopt});
      if (rng_.chance(1, 2)) m.updates.back().momentum = {single(), single(), single(), single()};
    }
    for (auto n = rng_.below(4); n > 0; --n) m.recipients.push_back({node(), number(), number()});
  }
  void fill(Decided& m) { m = {number(), number()}; }
  void fill(Progress& m) {
    m = {number(), number(), single(), number(), number(),
         number(), text(),   number(), number(), number()};
  }
  void fill(Ask& m) { m = {number(), number(), number(), number()}; }
  void fill(Evaluate& m) { m = {number(), number(), flag()}; }
  void fill(Evaluated& m) { m = {number(), number(), rng_.unit(), real()}; }
  void fill(Ping& m) { m = {number()}; }
  void fill(Pong& m) { m = {number()}; }
  void fill(Failed& m) { m = {static_cast<std::uint32_t>(rng_.below(256)), text()}; }
  void fill(Goodbye& m) { m = {flag()}; }
  void fill(Finish& m) { m = {text()}; }
  void fill(Extend& m) { m = {push(), index(), ranks(), ranks(), number()}; }
  void fill(Extension& m) { m = {push(), index()}; }
  void fill(KeepOptimizer& m) { m = {number(), number()}; }
  void fill(OptimizerState& m) { m = {number(), number()}; }
  void fill(CommitMarker& m) { m = {number(), standing(), number()}; }
  void fill(Copy& m) {
    m = {make<Register>(), make<Configure>(), singles(), {}};
    for (auto n = rng_.below(3); n > 0; --n) m.last.push_back(make<Decide>());
  }

  Rng rng_;
};

}  // namespace paceline::protocol::testing
