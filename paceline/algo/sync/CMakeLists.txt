paceline_module(sync ONE_UNIT DEPS base
  HEADERS asp.h backup.h bsp.h contract.h dssp.h elastic_bsp.h elastic_rounds.h k_sync.h limits.h policy.h
          policy_base.h registry.h ssp.h transcript.h zipline.h
  SOURCES asp.cc backup.cc bsp.cc contract.cc dssp.cc elastic_bsp.cc elastic_rounds.cc k_sync.cc
          policy_base.cc registry.cc ssp.cc transcript.cc zipline.cc
  TESTS bsp_test.cc contract_test.cc dssp_test.cc elastic_bsp_test.cc elastic_rounds_test.cc oracle_test.cc
        registry_test.cc ssp_test.cc transcript_test.cc zipline_test.cc)
if(TARGET sync_test)
  target_compile_definitions(sync_test PRIVATE
    PACELINE_TRANSCRIPTS="${PROJECT_SOURCE_DIR}/tests/transcripts")
endif()
