paceline_module(optim ONE_UNIT DEPS base
  HEADERS mean.h momentum.h optimizer.h schedule.h shard_optimizer.h
  SOURCES adam.cc mean.cc momentum.cc optimizer.cc schedule.cc sgd.cc shard_optimizer.cc
  TESTS adam_test.cc mean_test.cc momentum_test.cc optimizer_test.cc schedule_test.cc shard_optimizer_test.cc)
# No contraction to fused multiply-add: every clone (vector_clones.h) must round alike.
target_compile_options(paceline_optim PRIVATE -O3 -fno-math-errno -ffp-contract=off)
