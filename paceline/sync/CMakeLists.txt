paceline_module(sync DEPS base)
if(TARGET sync_test)
  target_compile_definitions(sync_test PRIVATE
    PACELINE_TRANSCRIPTS="${PROJECT_SOURCE_DIR}/tests/transcripts")
endif()
