paceline_module(core DEPS base sync optim compression protocol
  HEADERS checkpoint.h coordinator/coordinator.h coordinator/decision_log.h coordinator/evaluations.h
    coordinator/ledger.h coordinator/loss_mean.h coordinator/membership.h coordinator/roster.h
    coordinator/server_set.h decision_json.h io.h push/codes.h push/compressed_push.h push/gradient_work.h
    push/local_push.h push/plain_push.h push/push.h push/sample_order.h push/script_push.h run_stats.h
    server/replica.h server/server.h shards.h worker/evaluator.h worker/gradient_source.h worker/kept_model.h
    worker/worker.h
  SOURCES checkpoint.cc coordinator/coordinator.cc coordinator/coordinator_checkpoint.cc
    coordinator/coordinator_decide.cc coordinator/coordinator_finish.cc coordinator/coordinator_leave.cc
    coordinator/coordinator_local.cc coordinator/coordinator_rehearse.cc coordinator/coordinator_takeover.cc
    coordinator/coordinator_watch.cc coordinator/decision_log.cc coordinator/evaluations.cc coordinator/ledger.cc
    coordinator/membership.cc coordinator/roster.cc decision_json.cc push/compressed_push.cc push/gradient_work.cc
    push/local_push.cc push/plain_push.cc push/push.cc push/sample_order.cc push/script_push.cc run_stats.cc
    server/replica.cc server/server.cc shards.cc worker/evaluator.cc worker/kept_model.cc worker/worker.cc
    worker/worker_steps.cc
  LINK nlohmann_json::nlohmann_json
  TESTS coordinator/coordinator_test.cc coordinator/decision_log_test.cc coordinator/evaluations_test.cc
    coordinator/ledger_test.cc coordinator/loss_mean_test.cc coordinator/membership_test.cc
    coordinator/roster_test.cc decision_json_test.cc push/compressed_push_test.cc push/local_push_test.cc
    push/push_test.cc push/sample_order_test.cc server/server_test.cc shards_test.cc worker/evaluator_test.cc
    worker/kept_model_test.cc worker/worker_test.cc)
