# Only the program `paceline` links this module. Beast consists of headers, and takes long to compile.
# Its one file is a unit of its own, because it has these options.
set_source_files_properties(http.cc PROPERTIES COMPILE_OPTIONS "-idirafter${BEAST_INCLUDE_DIR}")
paceline_module(monitor DEPS runtime dashboard LINK Threads::Threads OpenSSL::Crypto)
