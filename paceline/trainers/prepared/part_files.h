#pragma once

#include <cstdint>
#include <filesystem>
#include <fstream>
#include <span>
#include <string>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/trainers/catalog/data.h"
#include "paceline/trainers/prepared/manifest.h"

// Writes, checks and maps the two .npy files of a Part.
namespace paceline::trainers {

class PartWriter {
 public:
  PartWriter(const std::filesystem::path& folder, std::string name, const Schema& schema);

  // `values` are one row's codes, or one image's pixels.
  Status add(std::span<const float> values, float target);
  // Returns once the disk has both files.
  Result<Part> finish();

 private:
  void write_headers();
  Status check() const;

  std::filesystem::path folder_;
  Part part_;
  std::string dtype_;
  std::vector<std::uint64_t> shape_;
  std::ofstream inputs_;
  std::ofstream targets_;
  std::vector<char> bytes_;
};

// Returns the size of both files.
std::uint64_t bytes_of(const Part& part, const Schema& schema);

// Returns whether the folder has the part's files, without reading them. It is an error if only one
// of them is there, if a file has the wrong size, or if it has failed its last check.
Result<bool> has_part(const std::filesystem::path& folder, const Part& part, const Schema& schema);

// Deletes the files and the records of their checks, as far as they exist.
void remove_part(const std::filesystem::path& folder, const Part& part);

// Compares the files with their checksums. It reads only files that have changed since the last
// check, or that were copied.
Status verify_part(const std::filesystem::path& folder, const Part& part);

// Maps the files. It verifies them as verify_part() does, and checks their shapes and their labels.
Result<Examples> map_part(const std::filesystem::path& folder, const Part& part,
                          const Schema& schema);

// Turns one image's pixels into the model's inputs.
void standardize(const ImageInputs& image, std::span<float> pixels);

}  // namespace paceline::trainers
