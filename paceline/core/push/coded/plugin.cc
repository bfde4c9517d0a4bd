// The one function of libpaceline_codes.so.

#include "paceline/core/push/coded/library.h"

extern "C" const paceline::core::CodeLibrary* paceline_codes() {
  return &paceline::coded::library();
}
