paceline_module(compression ONE_UNIT DEPS base
  HEADERS bf16.h compressor.h int8.h powersgd.h
  SOURCES bf16.cc compressor.cc int8.cc powersgd.cc)
