#include "paceline/store/agent_options.h"

namespace paceline::store {

core::agent::Options agent_options(const RunSpec& config) {
  using core::agent::Backups;
  const RunSpec::Cluster& cluster = config.cluster;
  core::agent::Options options;
  options.is_script = config.is_script();
  options.is_resumed = !config.run.resume.empty();
  options.evaluates = config.train.evaluate;
  options.engine = config.engine();
  options.servers = cluster.servers;
  options.backups = cluster.backups.is_auto     ? Backups::Auto
                    : cluster.backups.count > 0 ? Backups::On
                                                : Backups::Off;
  options.can_have_backups = can_have_backups(config);
  options.has_code = config.code.scheme != "none";
  options.min_machines = cluster.min_machines;
  options.trusts_all = cluster.trust == Trust::All;
  options.both_go_on = cluster.two_hosts == TwoHosts::Both;
  options.restarts = cluster.restarts;
  options.election_timeout = from_seconds(cluster.election_timeout);
  options.lost_after = from_seconds(cluster.lost_after);
  options.minority_timeout = from_seconds(cluster.minority_timeout);
  options.server_timeout = from_seconds(cluster.server_timeout);
  options.start_timeout = from_seconds(cluster.start_timeout);
  options.join_timeout = from_seconds(cluster.join_timeout);
  options.save_timeout = from_seconds(config.run.save_timeout);
  return options;
}

}  // namespace paceline::store
