#include "paceline/store/checkpoint.h"

#include <cmath>
#include <csignal>
#include <cstring>
#include <fstream>

#include <fcntl.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <nlohmann/json.hpp>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#include "paceline/base/hash.h"
#include "paceline/base/text.h"
#include "paceline/store/checkpoint_migrations.h"

namespace paceline::store {
namespace checkpoint_test {

using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
using ::testing::SizeIs;
using When = core::Save::When;

class CheckpointTest : public ::testing::Test {
 protected:
  CheckpointTest() { std::filesystem::create_directories(folder_); }
  ~CheckpointTest() override { std::filesystem::remove_all(folder_); }

  static Payload payload_of(const std::vector<float>& values) {
    const MutablePayload shard = HeapPool().take(values.size() * sizeof(float));
    std::memcpy(shard->bytes().data(), values.data(), values.size() * sizeof(float));
    return shard;
  }
  // Two servers' parts, with a velocity; the second tensor is in both.
  static core::Save save_of(Version version, When when = When::Running) {
    return {
        .when = when,
        .checkpoint = {
            .shards = {{3, payload_of({1, 2, 3, 10, 20, 30})}, {2, payload_of({4, 5.1F, 40, 50})}},
            .tensors = {{.name = "w", .shape = {2}},
                        {.name = "half", .shape = {3}, .saved_as = "F16", .group = 1}},
            .inputs = "as they are",
            .optimizer_configs = {{.name = "sgd", .momentum = 0.9}, {.name = "adam", .eps = 1e-8}},
            .scalars = {0.1F, 3},
            .optimizer = payload_of({7}),
            .seed = ~std::uint64_t{0},
            .dataset_size = 100,
            .version = version,
            .samples = 6,
            .samples_skipped = 2,
            .settled = {{0, 5}, {8, 3}},
            .policy = "asp",
            .policy_state = {9, 2.5},
            .facts = {{"optimizer", "the lr", "0.1", {0.1}, 1e-6, false, true}},
            .edits = {{"edit", "another lr"}}}};
  }
  std::filesystem::path write(Version version, When when = When::Running) {
    return write_checkpoint(folder_, save_of(version, when), "samples", {{"policy", "bsp"}})
        .value();
  }
  auto newest() {
    damages_.clear();
    return read_newest_checkpoint(folder_,
                                  [&](const Error& damage) { damages_.push_back(damage); });
  }

  // Tests of this fixture run side by side, each in a process of its own.
  std::filesystem::path folder_ =
      std::filesystem::path(::testing::TempDir()) / cat("paceline-", ::getpid());
  std::vector<Error> damages_;
};

template <typename T>
std::vector<T> numbers(const SavedModel& model, const std::string& name) {
  const auto bytes = model.tensors.at(name).bytes;
  std::vector<T> values(bytes.size() / sizeof(T));
  std::memcpy(values.data(), bytes.data(), bytes.size());
  return values;
}

// tests/trainers loads such files in PyTorch.
TEST_F(CheckpointTest, KeepsNamesShapesAndTypes) {
  const core::Save save{
      .when = When::Complete,
      .checkpoint = {
          .shards = {{3, payload_of({1, 2, 3})}, {5, payload_of({4, 5, 6.5F, -3e9F, 0.4F})}},
          .tensors = {{.name = "weight", .shape = {2, 2}, .aliases = {"tied"}},  // in both shards
                      {.name = "half", .shape = {2}, .saved_as = "F16"},
                      {.name = "count", .saved_as = "I64"},
                      {.name = "flag", .saved_as = "BOOL"}},
          .inputs = "as they are",
          .version = 7}};
  const auto path = write_checkpoint(folder_, save, "samples", {{"policy", "bsp"}}).value();
  EXPECT_EQ(path, folder_ / "final.safetensors");
  const SavedModel model = read_model(path.string()).value();
  EXPECT_EQ(model.tensors.size(), 5U);
  EXPECT_THAT(model.tensors.at("weight").shape, ElementsAre(2, 2));
  EXPECT_THAT(numbers<float>(model, "weight"), ElementsAre(1, 2, 3, 4));
  EXPECT_THAT(numbers<float>(model, "tied"), ElementsAre(1, 2, 3, 4));
  EXPECT_THAT(numbers<std::uint16_t>(model, "half"), ElementsAre(0x4500, 0x4680));
  EXPECT_THAT(numbers<std::int64_t>(model, "count"), ElementsAre(-3000000000));
  EXPECT_THAT(numbers<char>(model, "flag"), ElementsAre(0));
  EXPECT_EQ((model.tensors.at("count").bytes.data() - model.file->bytes().data()) % 8, 0);
  const auto bytes = model.file->bytes();
  EXPECT_THAT(std::string(reinterpret_cast<const char*>(bytes.data()), bytes.size()),
              HasSubstr(R"("inputs":"as they are","policy":"bsp","samples":"0","version":"7")"));
}

TEST_F(CheckpointTest, TheTrainedModelIsTheBestOneUnlessThatIsDamaged) {
  const RunFolder run{folder_ / "run"};
  ASSERT_TRUE(make_sub_folders(run));
  ASSERT_TRUE(write_checkpoint(run.checkpoints(), save_of(9, When::Complete), "samples"));
  const auto trained = [&] {
    return read_trained_model(run, [&](const Error& each) { damages_.push_back(each); }).value();
  };
  EXPECT_EQ(trained()->version, 9U);

  core::Checkpoint best = save_of(3).checkpoint;
  best.tensors[0].aliases = {"tied"};
  best.evaluation = {.loss = 0.1, .recall = {0.5, std::nan("")}};
  ASSERT_TRUE(write_weights(run.best_model(), best, "samples"));
  remove_old_checkpoints(run.checkpoints(), 1, {});
  const auto model = trained();
  EXPECT_EQ(model->version, 3U);
  EXPECT_EQ(model->inputs, best.inputs);
  EXPECT_EQ(core::parameters_of(*model), (std::vector<float>{1, 2, 3, 4, 5.1015625F})) << "F16";
  EXPECT_EQ(model->evaluation.value().loss, 0.1);
  EXPECT_TRUE(std::isnan(model->evaluation.value().recall.at(1)));
  EXPECT_TRUE(damages_.empty());

  std::string bytes = read_file(run.best_model()).value();
  ++bytes.back();
  ASSERT_TRUE(write_file(run.best_model(), bytes));
  EXPECT_EQ(trained()->version, 9U);
  EXPECT_EQ(damages_.size(), 1U);
}

TEST_F(CheckpointTest, ComesBackAsItWas) {
  write(7);
  const auto found = newest();
  ASSERT_TRUE(found) << to_string(found.error());
  const core::Checkpoint& checkpoint = **found;
  const core::Checkpoint before = save_of(7).checkpoint;
  ASSERT_THAT(checkpoint.shards, SizeIs(1));
  EXPECT_THAT(checkpoint.shards[0].parameters(), ElementsAre(1, 2, 3, 4, 5.1F)) << "not as halves";
  EXPECT_THAT(checkpoint.shards[0].vector(1), ElementsAre(10, 20, 30, 40, 50));
  EXPECT_EQ(checkpoint.tensors, before.tensors);
  EXPECT_EQ(checkpoint.optimizer_configs, before.optimizer_configs);
  EXPECT_EQ(checkpoint.scalars, before.scalars);
  EXPECT_EQ(checkpoint.settled, before.settled);
  EXPECT_EQ(checkpoint.seed, before.seed);
  EXPECT_EQ(checkpoint.samples_skipped, 2U);
  EXPECT_EQ(checkpoint.policy, "asp");
  EXPECT_EQ(checkpoint.policy_state, (protocol::PolicyState{9, 2.5}));
  EXPECT_THAT(floats(checkpoint.optimizer), ElementsAre(7));
  EXPECT_EQ(checkpoint.facts, before.facts);
  EXPECT_EQ(checkpoint.edits, before.edits);
  EXPECT_EQ(checkpoint.file, folder_ / "update-000000007.safetensors");
}

// Whatever byte is missing or another, the one before is used, and the damage is named.
TEST_F(CheckpointTest, ADamagedOneIsNamedAndTheOneBeforeIsUsed) {
  write(1);
  write(2);
  for (const char* const part : {".safetensors", ".state.safetensors", ".json"}) {
    const std::string path = (folder_ / cat("update-000000002", part)).string();
    const auto size = std::filesystem::file_size(path);
    for (std::uintmax_t at = 0; at < size; at += 1 + size / 60) {
      std::fstream file(path, std::ios::in | std::ios::out | std::ios::binary);
      file.seekg(static_cast<std::streamoff>(at));
      const char old = static_cast<char>(file.get());
      file.seekp(static_cast<std::streamoff>(at));
      file.put(static_cast<char>(old ^ 1));
      file.close();
      const auto found = newest();
      if (std::string_view(part) == ".json" && damages_.empty()) {  // a space that means nothing
        EXPECT_EQ((*found)->version, 2U);
      } else {
        ASSERT_TRUE(found) << part << " " << at;
        EXPECT_EQ((*found)->version, 1U) << part << " " << at;
        ASSERT_THAT(damages_, SizeIs(1));
        EXPECT_THAT(damages_[0].where, HasSubstr("update-000000002"));
      }
      std::fstream again(path, std::ios::in | std::ios::out | std::ios::binary);
      again.seekp(static_cast<std::streamoff>(at));
      again.put(old);
    }
    EXPECT_EQ((*newest())->version, 2U);
    std::filesystem::rename(path, path + ".new");  // it was not finished
    EXPECT_EQ((*newest())->version, 1U);
    std::filesystem::rename(path + ".new", path);
  }
  std::filesystem::remove(folder_ / "update-000000001.json");
  std::filesystem::remove(folder_ / "update-000000002.json");
  EXPECT_EQ(newest().error().code, Code::Corruption);
  std::filesystem::remove_all(folder_);
  EXPECT_EQ(newest().error().code, Code::NotFound);
}

// Rewrites a manifest as another version of Paceline would have written it.
void set_format(const std::filesystem::path& file, std::optional<std::uint64_t> format) {
  auto manifest = nlohmann::json::parse(read_file(file).value());
  manifest.erase("sha256");
  manifest.erase("format");
  if (format) manifest["format"] = *format;
  manifest["sha256"] = sha256_hex(manifest.dump());
  ASSERT_TRUE(write_file(file, manifest.dump()));
}

TEST_F(CheckpointTest, AnotherFormatIsRefusedAndNeitherSkippedNorRemoved) {
  const std::filesystem::path manifest = folder_ / "update-000000002.json";
  const std::filesystem::path next_run = folder_ / "next";
  std::filesystem::create_directory(next_run);
  const std::uint64_t current = checkpoint_format().current();
  const std::pair<std::optional<std::uint64_t>, std::string> formats[] = {
      {current + 1, cat("has format ", current + 1,
                        ", but this version of Paceline reads formats up to ", current)},
      {std::nullopt, "has no format number"}};
  for (const auto& [format, words] : formats) {
    write(1);
    write(2);
    set_format(manifest, format);
    const auto found = newest();
    ASSERT_FALSE(found) << words;
    EXPECT_TRUE(forbids_fallback(found.error()));
    EXPECT_EQ(found.error().where, manifest);
    EXPECT_THAT(found.error().what, HasSubstr(words));
    EXPECT_THAT(damages_, IsEmpty());
    EXPECT_FALSE(newest_progress(folder_));
    EXPECT_FALSE(verify_checkpoint(folder_, "update-000000002"));
    EXPECT_FALSE(adopt_checkpoints(folder_, next_run));
    EXPECT_TRUE(std::filesystem::is_empty(next_run));

    write(3);
    remove_old_checkpoints(folder_, 1, {});
    EXPECT_FALSE(std::filesystem::exists(folder_ / "update-000000001.json"));
    for (const char* const part : kCheckpointParts)
      EXPECT_TRUE(std::filesystem::exists(folder_ / cat("update-000000002", part))) << part;
  }
}

TEST_F(CheckpointTest, ABestModelOfAnotherFormatIsNotReplacedByACheckpoint) {
  const RunFolder run{folder_ / "run"};
  ASSERT_TRUE(make_sub_folders(run));
  ASSERT_TRUE(write_checkpoint(run.checkpoints(), save_of(9, When::Complete), "samples"));
  ASSERT_TRUE(write_weights(run.best_model(), save_of(3).checkpoint, "samples"));
  std::string bytes = read_file(run.best_model()).value();
  const std::string key = R"(\"format\":)";
  ASSERT_THAT(bytes, HasSubstr(key));
  ++bytes[bytes.find(key) + key.size()];
  ASSERT_TRUE(write_file(run.best_model(), bytes));
  const auto model = read_trained_model(run, [](const Error&) {});
  ASSERT_FALSE(model);
  EXPECT_EQ(model.error().where, run.best_model());
  EXPECT_THAT(model.error().what, HasSubstr("reads formats up to"));
}

// The kernel kills whoever writes beyond a limit, at exactly that byte.
TEST_F(CheckpointTest, KilledAtAnyByteOfItsWritingItIsNone) {
  write(1);
  int killed = 0;
  for (rlim_t offset = 0; offset < 200 * 4; offset += 4) {
    const pid_t child = fork();
    if (child == 0) {
      // The limit holds for a log too, and a sanitizer writes out what was buffered there.
      const int nowhere = open("/dev/null", O_WRONLY | O_CLOEXEC);
      dup2(nowhere, STDOUT_FILENO);
      dup2(nowhere, STDERR_FILENO);
      const rlimit none{0, 0};
      setrlimit(RLIMIT_CORE, &none);
      const rlimit limit{offset, offset};
      setrlimit(RLIMIT_FSIZE, &limit);
      std::signal(SIGXFSZ, SIG_DFL);
      _exit(write_checkpoint(folder_, save_of(2), "samples") ? 0 : 1);
    }
    int status = 0;
    waitpid(child, &status, 0);
    const bool is_killed = WIFSIGNALED(status);
    killed += is_killed ? 1 : 0;
    const auto found = newest();
    ASSERT_TRUE(found) << offset;
    ASSERT_EQ((*found)->version, is_killed ? 1U : 2U) << offset;
    ASSERT_THAT(damages_, SizeIs(is_killed ? 1 : 0)) << offset;
    for (const char* const part : {".json", ".safetensors", ".state.safetensors"}) {
      std::filesystem::remove(folder_ / cat("update-000000002", part));
      std::filesystem::remove(folder_ / cat("update-000000002", part, ".new"));
    }
  }
  EXPECT_EQ(killed, 200);
}

TEST_F(CheckpointTest, OnlyTheNewestStay) {
  for (Version version = 1; version <= 5; ++version) write(version);
  write(5, When::Complete);
  std::ofstream(folder_ / "update-000000009.safetensors.new") << "half";
  std::ofstream(folder_ / "update-000000009.safetensors") << "half";
  remove_old_checkpoints(folder_, 1, "final");
  EXPECT_EQ((*newest())->version, 5U);
  EXPECT_THAT(damages_, IsEmpty());
  std::size_t files = 0;
  for ([[maybe_unused]] const auto& file : std::filesystem::directory_iterator(folder_)) ++files;
  EXPECT_EQ(files, 6U);
}

TEST_F(CheckpointTest, TheUsersFilesStay) {
  write(1);
  std::vector<std::string> names{"best.safetensors", "notes.new", "update-1.safetensors"};
  for (const std::string& name : names) std::ofstream(folder_ / name) << "mine";
  for (const char* const part : kCheckpointParts) {
    names.push_back(cat("update-000000001-good", part));
    std::filesystem::copy(folder_ / cat("update-000000001", part), folder_ / names.back());
  }
  write(2);
  EXPECT_TRUE(newest());
  EXPECT_THAT(damages_, IsEmpty());
  remove_old_checkpoints(folder_, 1, {});
  for (const std::string& name : names) EXPECT_TRUE(exists(folder_ / name)) << name;
}

// Even root cannot open a link to itself, or read the start of its own memory.
TEST_F(CheckpointTest, AnUnreadableOneIsNeitherSkippedNorRemoved) {
  write(1);
  for (const auto& [name, target] : {std::pair{"last.json", "last.json"},
                                     {"last.json", "/proc/self/mem"},
                                     {"last.state.safetensors", "last.state.safetensors"}}) {
    const std::filesystem::path model = write(2, When::Stopped);
    std::filesystem::remove(folder_ / name);
    std::filesystem::create_symlink(target, folder_ / name);
    const auto found = newest();
    ASSERT_FALSE(found) << target;
    EXPECT_EQ(found.error().code, Code::Refused);
    remove_old_checkpoints(folder_, 2, {});
    EXPECT_TRUE(exists(model));
  }
}

TEST_F(CheckpointTest, ProgressTellsAbsenceFromDamageAndFromAReadError) {
  std::ofstream(folder_ / "last.safetensors") << "half";
  EXPECT_EQ(newest_progress(folder_).error().code, Code::NotFound);
  std::ofstream(folder_ / "last.json") << "damaged";
  EXPECT_EQ(newest_progress(folder_).error().code, Code::Corruption);
  std::filesystem::create_symlink("loop", folder_ / "loop");
  EXPECT_EQ(newest_progress(folder_ / "loop").error().code, Code::Refused);
  EXPECT_FALSE(adopt_checkpoints(folder_ / "loop", folder_));
}

TEST_F(CheckpointTest, AnotherRunTakesThemOver) {
  write(1);
  write(9, When::Stopped);
  const std::filesystem::path other = folder_ / "other";
  std::filesystem::create_directory(other);
  ASSERT_TRUE(adopt_checkpoints(folder_, other));
  std::filesystem::remove(folder_ / "last.safetensors");
  const auto found = read_newest_checkpoint(other, [](const Error&) { FAIL(); });
  ASSERT_TRUE(found);
  EXPECT_EQ((*found)->version, 9U);
}

TEST_F(CheckpointTest, NamesDoNotGrowWithEachResume) {
  write(1, When::Stopped);
  ASSERT_TRUE(adopt_checkpoints(folder_, folder_));
  write(9, When::Stopped);
  std::filesystem::path from = folder_;
  for (const char* const run : {"second", "third", "fourth"}) {
    std::filesystem::create_directory(folder_ / run);
    ASSERT_TRUE(adopt_checkpoints(from, folder_ / run));
    from = folder_ / run;
    EXPECT_EQ(newest_checkpoint(from), "from-last");
    EXPECT_TRUE(std::filesystem::exists(from / "from-from-last.json"));
  }
}

TEST_F(CheckpointTest, ACachedModelTakesWhatTheOptimizersHadFromTheNewestOne) {
  write(5);
  const auto cached = folder_ / "cached-model";
  std::filesystem::create_directory(cached);
  core::Save save = save_of(7);
  save.checkpoint.shards = {{5, payload_of({6, 7, 8, 9, 10})}};
  save.checkpoint.optimizer_configs = {};
  save.checkpoint.optimizer = nullptr;
  save.checkpoint.samples = save.checkpoint.optimizer_lag = 7;
  save.checkpoint.settled = {{0, 9}};
  ASSERT_TRUE(write_checkpoint(cached, save, "samples"));
  ASSERT_TRUE(adopt_cached_model(cached, folder_, "batches"));
  const auto adopted = newest();
  ASSERT_TRUE(adopted) << to_string(adopted.error());
  EXPECT_EQ((*adopted)->samples, 7U);
  EXPECT_THAT((*adopted)->shards.at(0).parameters(), ElementsAre(6, 7, 8, 9, 10));
  EXPECT_THAT((*adopted)->shards.at(0).vector(1), ElementsAre(10, 20, 30, 40, 50));
  EXPECT_FALSE(std::filesystem::exists(cached));
  EXPECT_EQ(adopt_cached_model(cached, folder_, "batches").value(), "") << "there is none any more";

  std::filesystem::create_directory(cached);
  save.checkpoint.version = save.checkpoint.samples = 8;
  save.checkpoint.settled = {{0, 10}};
  save.checkpoint.optimizer_lag = 0;
  save.checkpoint.optimizer = payload_of({42});
  ASSERT_TRUE(write_checkpoint(cached, save, "samples"));
  ASSERT_TRUE(adopt_cached_model(cached, folder_, "batches"));
  EXPECT_THAT(floats((*newest())->optimizer), ElementsAre(42)) << "a replica keeps its own state";
}

TEST_F(CheckpointTest, WhatCannotBeWrittenOrReadIsAnError) {
  EXPECT_EQ(write_checkpoint("/nonexistent/x", save_of(1), "samples").error().code, Code::Refused);
  const std::string path = write(1, When::Stopped).string();
  EXPECT_EQ(path, (folder_ / "last.safetensors").string());
  EXPECT_TRUE(read_model(path));
  std::filesystem::resize_file(path, std::filesystem::file_size(path) - 1);
  EXPECT_EQ(read_model(path).error().code, Code::Corruption);
  std::ofstream(path) << "not a model at all";
  EXPECT_EQ(read_model(path).error().code, Code::Corruption);
}

TEST_F(CheckpointTest, OneThatWasNotFinishedIsNamed) {
  write(1);
  write(2);
  std::filesystem::remove(folder_ / "update-000000002.json");  // it is written last
  EXPECT_EQ((*newest())->version, 1U);
  ASSERT_THAT(damages_, SizeIs(1));
  EXPECT_THAT(damages_[0].what, HasSubstr("was not finished"));
}

}  // namespace checkpoint_test
}  // namespace paceline::store
