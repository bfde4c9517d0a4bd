#pragma once

#include <string>
#include <string_view>

#include "paceline/base/result.h"
#include "paceline/trainers/tabular/row_reader.h"

// Converts text to UTF-8 with iconv. `encoding` is a name that `iconv -l` lists, and errors call
// the input `name`.
namespace paceline::trainers {

Result<ByteStream> decode_stream(ByteStream bytes, const std::string& encoding,
                                 const std::string& name);
Result<std::string> decode_text(std::string_view text, const std::string& encoding,
                                const std::string& name);

}  // namespace paceline::trainers
