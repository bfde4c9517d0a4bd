#include <bit>
#include <map>

#include "paceline/base/random.h"
#include "paceline/parameter_server/server/server.h"
#include "paceline/parameter_server/shards.h"
#include "paceline/parameter_server/tables/table_cache.h"
#include "tests/fixtures/base/corpus_testing.h"
#include "tests/fixtures/core/testing.h"
#include "tests/fuzz/parameter_server/table_rows_fuzz_target.h"

namespace paceline::parameter_server {
namespace tables_test {

using namespace core::testing;
using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
using ::testing::SizeIs;

// Returns a count or a row number, for a payload of floats.
float word(std::uint32_t number) { return std::bit_cast<float>(number); }

Tensor table(std::uint64_t rows, std::uint64_t columns) {
  return {.shape = {rows, columns}, .kind = TensorKind::Table};
}

protocol::Configure shard_of(const std::vector<Tensor>& tensors) {
  return {.count = float_count(tensors),
          .optimizer_configs = {OptimizerConfig{}},
          .parts = parts_in(tensors, 0, float_count(tensors)),
          .initialiser = WorkerId{0}};
}

// Pushes a section of rows, without dense values, to a server that has one table of 4 x 1.
core::Outputs push_to_server(const std::vector<float>& rows, std::uint64_t row_bytes) {
  HeapPool pool;
  Server server({.process_id = 5}, pool);
  const NodeId worker = worker_node({0});
  for (const core::Input& input :
       {core::Input(core::Started{}), core::Input(core::PeerUp{kCoordinator}),
        from(kCoordinator, shard_of({table(4, 1)})),
        from(worker, protocol::Initialise{}, payload_of({1, 2, 3, 4})),
        from(kCoordinator, protocol::Decide{.number = 1, .recipients = {{worker, 1, 0}}})}) {
    server.step({}, input);
  }
  const protocol::Push push{.push = {{0}, 1, 0}, .samples = 1, .row_bytes = row_bytes};
  return server.step({}, from(worker, push, payload_of(rows)));
}

TEST(Tables, TheServerRefusesBadRows) {
  EXPECT_THAT(sent<protocol::Held>(push_to_server({word(2), word(0), word(3), 1, 1}, 20)),
              SizeIs(1));
  const std::pair<std::vector<float>, std::string> bad[] = {
      {{word(1), word(4), 1}, "row number 4"},
      {{word(1), word(~0U), 1}, "row number 4294967295"},
      {{word(2), word(9), word(1), 1, 1}, "out of order"},
      {{word(2), word(1), word(1), 1, 1}, "out of order"},
      {{word(5), 1, 1, 1, 1, 1}, "5 rows"},
      {{word(2), word(0), word(1), 1}, "too few bytes"},
      {{word(1), word(0), 1, 1}, "follow the last row"},
      {{}, "no count"}};
  for (const auto& [rows, why] : bad) {
    for (const std::uint64_t row_bytes : {rows.size() * sizeof(float), std::size_t{1} << 40U}) {
      const core::Outputs outputs = push_to_server(rows, row_bytes);
      ASSERT_THAT(sent<protocol::PushRefused>(outputs), SizeIs(1)) << why;
      EXPECT_THAT(sent<protocol::PushRefused>(outputs)[0].why, HasSubstr(why));
      EXPECT_THAT(sent<protocol::Held>(outputs), IsEmpty());
      EXPECT_FALSE(stop_of(outputs));
    }
  }
}

TEST(Tables, TheServerReportsRowsThatAreNotFinite) {
  const core::Outputs outputs = push_to_server({word(1), word(0), HUGE_VALF}, 12);
  EXPECT_THAT(sent<protocol::PushCorrupt>(outputs), SizeIs(1));
  EXPECT_THAT(sent<protocol::Held>(outputs), IsEmpty());
}

TEST(Tables, AGradientRefusesABadRowAndAddsUpTheOthers) {
  core::RowGradient gradient(core::Table{.rows = 3, .columns = 2});
  const auto add = [&](std::uint64_t row, const std::vector<float>& values) {
    return gradient.add(row, values).has_value();
  };
  EXPECT_TRUE(add(2, {1, 2}));
  EXPECT_FALSE(add(3, {9, 9}));
  EXPECT_FALSE(add(std::uint64_t{1} << 32U, {9, 9}));
  EXPECT_FALSE(add(0, {9}));
  EXPECT_TRUE(add(0, {0, 0}));
  EXPECT_TRUE(add(2, {10, 20}));
  gradient.coalesce();
  EXPECT_THAT(gradient.numbers(), ElementsAre(0, 2));
  EXPECT_THAT(gradient.values(), ElementsAre(0, 0, 11, 22));
}

// The values are small integers, so each sum is exact in any order.
TEST(Tables, TheMergerGivesTheDenseMeanOfTheTouchedRows) {
  Rng rng(1);
  const protocol::Configure shard = shard_of({{.shape = {1}}, table(5, 2), table(2, 3)});
  const std::vector<TablePart> parts = table_parts(shard.parts);
  const auto merger = make_push_merger(shard, nullptr).value();
  for (int round = 0; round < 200; ++round) {
    protocol::Update update{.weights = {4, rng.below(3), rng.below(3)}};
    update.largest = 4;
    std::vector<HeldPush> pushes;
    std::map<std::size_t, float> expected;
    for (const std::uint64_t weight : update.weights) {
      update.weight += weight;
      const auto draw = [&](std::size_t place) {
        const auto value = static_cast<float>(rng.below(4));
        if (weight > 0) expected[place] += static_cast<float>(weight) * value;
        return value;
      };
      std::vector<float> section;
      for (const TablePart& part : parts) {
        std::vector<float> numbers;
        std::vector<float> values;
        for (std::uint32_t row = 0; row < part.rows; ++row) {
          if (rng.chance(1, 2)) continue;
          numbers.push_back(word(row));
          for (std::size_t c = 0; c < part.columns; ++c)
            values.push_back(draw(part.first + row * part.columns + c));
        }
        section.push_back(word(static_cast<std::uint32_t>(numbers.size())));
        if (numbers.size() < part.rows) std::ranges::copy(numbers, std::back_inserter(section));
        std::ranges::copy(values, std::back_inserter(section));
      }
      pushes.push_back({.payload = payload_of({draw(0)}),
                        .rows = decode_rows(parts, payload_of(section)).value()});
    }
    for (auto& [place, sum] : expected) sum /= static_cast<float>(update.weight);

    std::map<std::size_t, float> merged;
    const HeldPush* const held[] = {&pushes[0], &pushes[1], &pushes[2]};
    ASSERT_TRUE(merger->merge(update, held, [&](std::size_t first, const optim::Mean& mean) {
      std::vector<float> values(mean.size());
      optim::store(processing::serial_processor(), mean, values);
      for (const float value : values) EXPECT_TRUE(merged.emplace(first++, value).second);
    }));
    ASSERT_EQ(merged, expected) << "round " << round;
  }
}

TEST(Tables, ShardsEndBetweenRowsAndAreNeverEmpty) {
  const std::vector<Tensor> model{{.shape = {2, 5}}, table(3, 7)};
  EXPECT_THAT(cut_between_rows(model, 4), ElementsAre(0, 7, 10, 17, 31));
  Rng rng(1);
  for (int round = 0; round < 500; ++round) {
    std::vector<Tensor> tensors(rng.below(2), {.shape = {1 + rng.below(9)}});
    for (auto n = 1 + rng.below(3); n > 0; --n)
      tensors.push_back(table(1 + rng.below(5), 1 + rng.below(9)));
    const auto servers = static_cast<std::uint32_t>(1 + rng.below(max_row_shards(tensors)));
    const std::vector<std::uint64_t> cuts = cut_between_rows(tensors, servers);
    ASSERT_EQ(cuts.back(), float_count(tensors));
    for (std::uint32_t s = 0; s < servers; ++s) {
      ASSERT_LT(cuts[s], cuts[s + 1]);
      for (const ShardPart& part : parts_in(tensors, cuts[s], cuts[s + 1]))
        ASSERT_EQ(part.first_column, 0U);
    }
  }
}

// A worker whose steps are all cancelled gets pulls, and never applies them.
TEST(Tables, AWorkerWithAFullQueueAsksForTheRowsSinceItsLastStep) {
  core::Outputs outputs;
  core::Outbox out;
  out.begin({}, outputs);
  TableCache cache(out, {table(2, 1)});
  cache.use_servers(std::vector<protocol::Shard>{{0, "", 0, 2}});
  const auto take = [&](Version version, std::optional<Version> base,
                        const std::vector<float>& rows) {
    return cache.take(0, {.version = version, .rows = {0, 7, base}}, payload_of(rows));
  };
  ASSERT_TRUE(take(1, std::nullopt, {word(2), 1, 2}));
  cache.advance();
  Version version = 2;
  while (version < 100 && take(version, version - 1, {word(1), word(1), 5})) ++version;
  EXPECT_THAT(sent<protocol::Pull>(outputs),
              ElementsAre(protocol::Pull{.tables = protocol::TableVersion{7, 1}}));
  ASSERT_TRUE(take(version, 1, {word(1), word(1), 6}));
  const core::Table patched = cache.advance().front();
  EXPECT_THAT(floats(patched.pieces.at(0)), ElementsAre(1, 6));
  EXPECT_EQ(patched.changed, std::vector<std::uint32_t>{1});
}

TEST(Tables, SurviveTheCorpusAndItsMutations) {
  paceline::fuzzing::replay_and_mutate(PACELINE_CORPUS "/table_rows_fuzz", 5000,
                                       fuzzing::fuzz_table_rows);
}

}  // namespace tables_test
}  // namespace paceline::parameter_server
