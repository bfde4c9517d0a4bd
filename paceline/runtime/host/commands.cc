#include "paceline/runtime/host/commands.h"

#include <nlohmann/json.hpp>

#include "paceline/base/text.h"
#include "paceline/os/file.h"
#include "paceline/os/interfaces.h"
#include "paceline/runtime/client/requests.h"

namespace paceline::runtime {
namespace {

// A script finds this in PACELINE_WORKER.
std::string settings_of(const cluster::Spawn& spawn, const store::RunSpec& spec,
                        const store::RunFolder& folder, const Programs& programs) {
  const std::string code = spec.code.scheme == "none" ? "" : spec.code.scheme;
  const nlohmann::json worker = {
      {"rank", spawn.node.index},
      {"size", std::max(programs.size, spec.cluster.workers)},
      {"seed", spec.run.seed},
      {"script_seed", spec.run.script_seed},
      {"local", spawn.local},
      {"locals", spec.cluster.workers},
      {"is_main", spawn.is_main},
      {"starts_late", spawn.is_late},
      {"policy", spec.sync.policy},
      {"split_batches", to_string(spec.sync.split_batches)},
      {"code", code},
      {"accept_difference", spec.cluster.accept_difference},
      {"takes_paths", spec.cluster.trust == store::Trust::All || !programs.is_first_host},
      {"exact", spec.sync.exact},
      {"merge", spec.sync.merge},
      {"may_spread", programs.is_open && spec.sync.exchange == core::Transport::Collective},
      {"max_steps", spec.train.max_steps.value_or(0)},
      {"attach_timeout", spec.cluster.attach_timeout},
      {"is_resumed", !spec.run.resume.empty()},
      {"run_is_resumed", programs.run_is_resumed},
      {"resumes_on_restart", programs.resumes_on_restart},
      {"run_id", spec.run.id},
      {"folder", store::absolute_path(folder.path)},
      {"link", folder.link.string()},
      {"host", programs.host},
      {"status", programs.status_file}};
  return worker.dump(-1, ' ', false, nlohmann::json::error_handler_t::replace);
}

std::string builtin_worker(const store::RunSpec& spec, const Programs& programs) {
  const std::string with_libtorch = programs.paceline + "-worker";
  const bool prefers_eigen = !spec.data.is_builtin() && spec.model.is_dense();
  const bool uses_libtorch = !prefers_eigen && os::can_execute(with_libtorch);
  return uses_libtorch ? with_libtorch : programs.paceline + "-eigen-worker";
}

}  // namespace

std::string advertised_host(const cluster::ClusterMap& map, HostId self) {
  const cluster::Host* const own = map.find(self);
  if (own != nullptr && !own->offer.address.empty()) return ip_of(own->offer.address);
  const std::vector<std::string> hosts = os::own_hosts();
  return hosts.empty() ? "" : hosts.front();
}

os::ProcessSpec command_of(const cluster::Spawn& spawn, const store::RunSpec& spec,
                           const store::RunFolder& folder, const Programs& programs) {
  const NodeId node = spawn.node;
  const std::string path = store::absolute_path(folder.path);
  const std::string index = cat(node.index);
  const std::string log = folder.log(node).string();
  if (node == kCoordinator) return {programs.paceline, {"coordinator", path}, log};
  if (node.role == Role::Server)
    return {programs.paceline, {to_string(node.role), path, "--index", index}, log};
  const std::string program =
      spec.model.program.empty() ? builtin_worker(spec, programs) : spec.model.program;
  const auto with_own_arguments = [&](std::vector<std::string> words) {
    words.insert(words.end(), spec.model.arguments.begin(), spec.model.arguments.end());
    return words;
  };
  if (node == kEvaluator) return {program, with_own_arguments({path, "--evaluate"}), log};
  const std::string gpu = os::gpus_of(spawn.local, spec.cluster.workers);
  if (!spec.is_script()) {
    return {.program = program,
            .arguments = with_own_arguments({path, "--index", index}),
            .log = log,
            .gpu = gpu};
  }
  return {.program = program,
          .arguments = spec.model.arguments,
          .log = log,
          .embedded = settings_of(spawn, spec, folder, programs),
          .gpu = gpu,
          .is_shown = spawn.is_main};
}

}  // namespace paceline::runtime
