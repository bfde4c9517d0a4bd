// Says which memory each kernel reads and writes. The blocks of a launch follow each other.

#include "paceline/cuda/operands.h"

#include <utility>

#include "paceline/kernels/codec.h"
#include "paceline/kernels/tensors.h"
#include "paceline/kernels/update.h"
#include "paceline/kernels/vectors.h"

namespace paceline::cuda {
namespace {

using enum Access;
using kernels::Piece;
using kernels::Range;

// Points the kernel to a copy of its table, and returns that copy.
template <typename Entry>
std::span<Entry> add_table(Operands& operands, const Entry*& table, std::size_t count) {
  const std::span<Entry> copy = operands.own(std::vector<Entry>(table, table + count));
  table = copy.data();
  operands.add(table, 0, count, Read);
  return copy;
}

Range from_to(Range first, Range last) {
  return {first.first, last.first + last.count - first.first};
}

// The places of some pieces in the shard and in the payload.
struct Extent {
  Range floats;
  Range bytes;
};

Extent add_pieces(Operands& operands, const Piece*& pieces, std::size_t count) {
  operands.add(pieces, 0, count, Read);
  const Piece& first = pieces[0];
  const Piece& last = pieces[count - 1];
  return {from_to({first.first, 0}, {last.first, last.count()}),
          from_to({first.offset, 0}, {last.offset, last.size()})};
}

template <typename Value>
void add_range(Operands& operands, Value*& values, Range range, Access access) {
  operands.add(values, range.first, range.count, access);
}

// A payload consists of floats and words, so it needs their alignment.
template <typename Pointer>
void add_payload(Operands& operands, Pointer& payload, Range bytes, Access access) {
  constexpr std::size_t kWord = sizeof(kernels::Word);
  operands.add_as<kernels::Word>(payload, bytes.first / kWord, bytes.count / kWord, access);
}

template <typename Kernel>
void add_slices(Operands& operands, Kernel& kernel, std::size_t count, Access of_tensors) {
  operands.add(kernel.digests, 0, count, Write);
  for (kernels::Slice& slice : add_table(operands, kernel.slices, count)) {
    kernels::visit_format(slice.element, [&]<typename Format>(Format) {
      operands.add_as<typename Format::Stored>(slice.tensor, slice.first, slice.count, of_tensors);
    });
    if (of_tensors != Read && slice.tensor == nullptr) continue;
    kernels::visit_format(slice.flat_element, [&]<typename Format>(Format) {
      operands.add_as<typename Format::Stored>(slice.flat, 0, slice.count,
                                               of_tensors == Read ? Write : Read);
    });
  }
}

void add_mean(Operands& operands, kernels::Mean& mean, Range floats, std::size_t blocks) {
  for (kernels::Term& term : add_table(operands, mean.terms, mean.term_count)) {
    if (term.pieces == nullptr) {
      operands.add_as<float>(term.values, floats.first, floats.count, Read);
    } else {
      add_payload(operands, term.values, add_pieces(operands, term.pieces, blocks).bytes, Read);
    }
  }
}

template <typename Kernel>
Range add_ranges_and_mean(Operands& operands, Kernel& kernel, std::size_t blocks) {
  operands.add(kernel.ranges, 0, blocks, Read);
  const Range floats = from_to(kernel.ranges[0], kernel.ranges[blocks - 1]);
  add_mean(operands, kernel.mean, floats, blocks);
  return floats;
}

// The blocks of one tensor share a rule. One table gets all rules.
void add_rules(Operands& operands, std::span<kernels::UpdateBlock> blocks) {
  std::vector<kernels::Rule> rules;
  std::vector<Range> states;          // For each rule.
  std::vector<std::size_t> of_block;  // Index of its rule.
  const kernels::Rule* last = nullptr;
  for (const kernels::UpdateBlock& block : blocks) {
    if (std::exchange(last, block.rule) != block.rule) {
      rules.push_back(*block.rule);
      states.push_back({block.first_state, 0});
    }
    states.back().count += block.range.count;
    of_block.push_back(rules.size() - 1);
  }
  const std::span<kernels::Rule> table = operands.own(std::move(rules));
  for (std::size_t i = 0; i < table.size(); ++i)
    table[i].visit_state([&](float*& state) { add_range(operands, state, states[i], Update); });
  for (std::size_t i = 0; i < blocks.size(); ++i) {
    blocks[i].rule = &table[of_block[i]];
    operands.add(blocks[i].rule, 0, 1, Read);
  }
}

void describe(Operands& operands, kernels::Copy& kernel, std::size_t) {
  operands.add(kernel.from, 0, kernel.count, Read);
  operands.add(kernel.to, 0, kernel.count, Write);
}

void describe(Operands& operands, kernels::Fill& kernel, std::size_t) {
  operands.add(kernel.values, 0, kernel.count, Write);
}

void describe(Operands& operands, kernels::Rebase& kernel, std::size_t) {
  operands.add(kernel.weights, 0, kernel.count, Update);
  operands.add(kernel.start, 0, kernel.count, Update);
  operands.add(kernel.pulled, 0, kernel.count, Read);
}

void describe(Operands& operands, kernels::Gather& kernel, std::size_t blocks) {
  add_slices(operands, kernel, blocks, Read);
}

void describe(Operands& operands, kernels::Scatter& kernel, std::size_t blocks) {
  add_slices(operands, kernel, blocks, Write);
}

void describe(Operands& operands, kernels::Checksum& kernel, std::size_t blocks) {
  add_slices(operands, kernel, blocks, Read);
}

void describe(Operands& operands, kernels::StoreMean& kernel, std::size_t blocks) {
  add_range(operands, kernel.out, add_ranges_and_mean(operands, kernel, blocks), Write);
}

void describe(Operands& operands, kernels::StoreBFloat16Mean& kernel, std::size_t) {
  for (kernels::Term& term : add_table(operands, kernel.terms, kernel.term_count))
    operands.add_as<kernels::Half>(term.values, 0, kernel.count, Read);
  operands.add(kernel.out, 0, kernel.count, Write);
}

void describe(Operands& operands, kernels::MeasureMean& kernel, std::size_t blocks) {
  add_ranges_and_mean(operands, kernel, blocks);
  operands.add(kernel.squares, 0, blocks, Write);
}

void describe(Operands& operands, kernels::Update& kernel, std::size_t blocks) {
  const std::span<kernels::UpdateBlock> table = add_table(operands, kernel.blocks, blocks);
  const Range floats = from_to(table.front().range, table.back().range);
  add_rules(operands, table);
  add_mean(operands, kernel.mean, floats, blocks);
  add_range(operands, kernel.weights, floats, Update);
  add_range(operands, kernel.snapshot, floats, Write);
}

void describe(Operands& operands, kernels::EncodePush& kernel, std::size_t blocks) {
  const auto [floats, bytes] = add_pieces(operands, kernel.pieces, blocks);
  add_range(operands, kernel.gradient, floats, Read);
  add_range(operands, kernel.residual, floats, Read);
  if (kernel.residual != nullptr) add_range(operands, kernel.next_residual, floats, Update);
  add_payload(operands, kernel.payload, bytes, Write);
  operands.add(kernel.failures, 0, blocks, Write);
}

void describe(Operands& operands, kernels::EncodePull& kernel, std::size_t blocks) {
  const auto [floats, bytes] = add_pieces(operands, kernel.pieces, blocks);
  add_range(operands, kernel.weights, floats, Read);
  add_range(operands, kernel.view, floats, Update);
  add_payload(operands, kernel.payload, bytes, Write);
  operands.add(kernel.failures, 0, blocks, Write);
}

void describe(Operands& operands, kernels::DecodePull& kernel, std::size_t blocks) {
  const auto [floats, bytes] = add_pieces(operands, kernel.pieces, blocks);
  add_payload(operands, kernel.payload, bytes, Read);
  add_range(operands, kernel.base, floats, Read);
  add_range(operands, kernel.sums, floats, Write);
}

}  // namespace

Operands::Operands(processing::AnyKernel kernel, std::size_t blocks) {
  const auto copy_and_describe = [&](const auto* original) {
    auto& copy = own(std::vector{*original}).front();
    kernel_ = &copy;
    describe(*this, copy, blocks);
  };
  std::visit(copy_and_describe, kernel);
}

}  // namespace paceline::cuda
