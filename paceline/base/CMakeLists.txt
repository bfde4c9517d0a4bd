set_source_files_properties(finite.cc PROPERTIES COMPILE_OPTIONS "-O3")
paceline_module(base LINK OpenSSL::Crypto)
