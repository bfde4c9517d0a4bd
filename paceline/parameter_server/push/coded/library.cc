#include "paceline/parameter_server/push/coded/library.h"

#include <utility>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/coding/decomposed_word.h"
#include "paceline/coding/partition_groups.h"
#include "paceline/coding/registry.h"
#include "paceline/parameter_server/push/coded/code_word.h"
#include "paceline/parameter_server/push/coded/coded_bsp.h"
#include "paceline/parameter_server/push/coded/decomposed_push.h"
#include "paceline/parameter_server/push/coded/sketched_push.h"
#include "paceline/parameter_server/shards.h"

namespace paceline::parameter_server::coded {
namespace {

Result<coding::RunCode> run_code_of(const protocol::Coding& coding) {
  return coding.partitions.empty() ? coding::make_run_code(coding.spec, coding.workers, coding.seed)
                                   : coding::make_run_code(coding.spec, coding.partitions);
}

// The server can rebuild the sum of each group by itself. A partition has `batch` samples.
std::uint64_t first_rank(const coding::LowRankOptions& options, const coding::GradientCode& code,
                         std::uint64_t batch) {
  return options.rank ? *options.rank : batch * code.partitions_in_group();
}

Result<std::shared_ptr<GradientEncoder>> make_low_rank_maker(const EncoderOptions& options,
                                                             const coding::GradientCode& code) {
  std::vector<std::vector<TensorShape>> shards;
  for (const protocol::Shard& shard : options.shards) {
    shards.push_back(tensors_in(options.tensors, shard.begin, shard.begin + shard.count));
    if (shards.back().empty()) {
      return invalid("the coordinator cuts shards within a tensor of this model");
    }
  }
  if (coding::form_under(code) == coding::LowRankForm::Sketch)
    return make_sketch_maker(options, code, shards);
  return make_decomposition_maker(options, code, std::move(shards));
}

Result<std::unique_ptr<PushMerger>> make_low_rank_merger(const protocol::Configure& configure,
                                                         coding::RunCode code) {
  std::uint64_t floats = 0;
  for (const TensorShape& tensor : configure.tensors) floats += tensor.size();
  if (floats != configure.count) {
    return invalid(cat("the tensors of a shard of ", configure.count, " floats have ", floats));
  }
  const coding::LowRankForm form = coding::form_under(*code.linear);
  const std::uint64_t rank = first_rank(*code.low_rank, *code.linear, configure.batch);
  const auto make =
      form == coding::LowRankForm::Sketch ? make_sketch_merger : make_decomposition_merger;
  return make(configure, std::move(code.linear), {configure.tensors, rank, form});
}

class LibraryCode final : public GradientCode {
 public:
  LibraryCode(coding::RunCode code, protocol::Coding coding)
      : coding_(std::move(coding)),
        spec_(code.spec()),
        code_(std::move(code.linear)),
        low_rank_(std::move(code.low_rank)),
        takes_lossy_pushes_(!low_rank_ && sends_group_sums(*code_)) {}

  std::string spec() const override { return spec_; }
  std::uint32_t partitions() const override { return code_->shape().partitions; }
  std::uint32_t stragglers() const override { return code_->shape().stragglers; }
  bool needs_whole_tensors() const override { return low_rank_.has_value(); }
  bool takes_lossy_pushes() const override { return takes_lossy_pushes_; }
  std::optional<std::uint64_t> low_rank_size(const TensorShape& shape,
                                             std::uint32_t rank) const override {
    return coding::low_rank_size(coding::form_under(*code_), shape, rank);
  }
  Status check(std::span<const Tensor> tensors) const override {
    if (!low_rank_) return {};
    std::vector<TensorShape> shapes;
    for (const Tensor& tensor : tensors) shapes.push_back(tensor.matrix());
    return coding::check_rank(*low_rank_, shapes);
  }
  std::optional<std::string> no_saving_warning(
      std::span<const Tensor> tensors, std::uint64_t batch,
      std::span<const std::uint32_t> ranks) const override {
    if (!low_rank_) return std::nullopt;
    return coding::no_saving_warning(tensors, first_rank(*low_rank_, *code_, batch), ranks,
                                     coding::form_under(*code_));
  }
  std::unique_ptr<sync::SyncPolicy> make_policy() const override {
    return std::make_unique<CodedBSP>(code_, coding_);
  }

 private:
  protocol::Coding coding_;
  std::string spec_;
  std::shared_ptr<const coding::GradientCode> code_;
  std::optional<coding::LowRankOptions> low_rank_;
  bool takes_lossy_pushes_;
};

class Library final : public CodeLibrary {
 public:
  Result<std::unique_ptr<GradientCode>> plan(const protocol::Coding& coding) const override {
    auto code = run_code_of(coding);
    if (!code) return fail(code.error());
    return std::make_unique<LibraryCode>(std::move(*code), coding);
  }

  std::uint32_t repetition_stragglers(const std::string& spec) const override {
    return coding::repetition_stragglers(spec).value_or(0);
  }

  std::vector<std::vector<std::uint32_t>> place(
      std::span<const std::uint64_t> sizes, std::span<const std::vector<std::uint32_t>> holdings,
      std::uint32_t stragglers, std::vector<std::uint32_t> hosts) const override {
    std::vector<std::vector<std::uint32_t>> members;
    for (auto& group : coding::group_by_partitions(sizes, holdings, stragglers, std::move(hosts)))
      members.push_back(std::move(group.workers));
    return members;
  }

  Result<std::shared_ptr<GradientEncoder>> encoder(const EncoderOptions& options) const override {
    const protocol::Coding& coding = options.coding;
    if (!slot_in(coding, options.worker)) {
      return invalid(cat("the run's code is of ", coding.workers, " workers"));
    }
    const auto code = run_code_of(coding);
    if (!code) return fail(code.error());
    const std::uint32_t partitions = code->linear->shape().partitions;
    if (!coding.partitions.empty() && partitions != options.partition_sizes.size()) {
      return invalid(cat("the run's code is for ", partitions, " partitions"));
    }
    return code->low_rank ? make_low_rank_maker(options, *code->linear)
                          : make_code_word_maker(options, *code->linear);
  }

  Result<std::unique_ptr<PushMerger>> merger(const protocol::Configure& configure) const override {
    const protocol::Coding& coding = configure.coding;
    auto code = run_code_of(coding);
    if (!code) return fail(code.error());
    return code->low_rank ? make_low_rank_merger(configure, std::move(*code))
                          : make_code_word_merger(configure, std::move(code->linear));
  }
};

}  // namespace

const CodeLibrary& library() {
  static const Library library;
  return library;
}

}  // namespace paceline::parameter_server::coded
