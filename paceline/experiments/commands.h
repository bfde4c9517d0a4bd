#pragma once

#include <cstdint>
#include <optional>
#include <string>

#include "paceline/launch/arguments.h"
#include "paceline/launch/console/output.h"

// Each command of paceline-experiments is a function in cmd_NAME.cc that turns its options into an
// exit code. program.cc declares the options.
namespace paceline::experiments {

// These commands speak as all others do.
using launch::check_writable;
using launch::print;
using launch::print_json;
using launch::report_error;
using launch::wrapped;

struct Program;  // setup.h

struct SimArgs {
  std::string cluster;                   // A profile, a file or a run. Empty means equal workers.
  std::optional<std::uint32_t> workers;  // The default is the configuration's, or kDefaultWorkers.
  launch::ConfigArgs train;              // Without a configuration, nothing is trained.
  bool validate = false;
  std::optional<std::uint64_t> steps;
  std::optional<double> seconds;
  std::optional<std::uint64_t> seed;  // The default is the configuration's, or 1.
  std::uint64_t seeds = 1;
  std::uint32_t jobs = 0;  // With 0, there is one thread for each processor.
  std::string compare = "bsp,asp,ssp:3,dssp:3-15,elastic_bsp:15";
  std::string decisions;  // File for the decisions, or empty.
  std::string report;     // File for the report, or empty.
  bool json = false;
};
struct ZiplineArgs {
  std::string file;
  std::string algorithm = "zipline";  // "all" runs every algorithm.
  bool json = false;
};
struct CodeArgs {
  std::string scheme;  // "ye_abbe", "ye_abbe:s=1,d=3", "lowrank(ye_abbe:s=1,d=3),rank=8"
  std::uint32_t workers = 0;
  std::optional<std::uint32_t> stragglers;
  std::optional<std::uint32_t> load;
  std::optional<std::uint32_t> rank;
  std::string shape;                  // "p,q"
  std::optional<std::uint64_t> size;  // Floats in a gradient (default one million).
  std::uint64_t seed = 1;
  std::string dump;  // Folder for the dump, or empty.
  bool json = false;
};

int cmd_sim(const SimArgs& args, const Program& program);
int cmd_zipline(const ZiplineArgs& args);
int cmd_code(const CodeArgs& args);

}  // namespace paceline::experiments
