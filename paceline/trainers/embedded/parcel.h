#pragma once

#include <cstddef>
#include <memory>
#include <utility>

#include "paceline/base/bytes.h"

// A script's state passes between Python and its worker as a parcel, which is a large draft
// (os/spill.h). Python frees each parcel that it creates or gets.
namespace paceline::script {

struct Parcel {
  Payload payload;  // Null until the parcel has all its bytes.
  std::unique_ptr<Draft> draft = {};
  std::size_t missing = 0;
};

inline Parcel* parcel_of(Payload payload) {
  return payload ? new Parcel{std::move(payload)} : nullptr;
}
inline Payload payload_in(const Parcel* parcel) {
  return parcel != nullptr ? parcel->payload : nullptr;
}

}  // namespace paceline::script

extern "C" {

// The first two return null and 0 if the machine has no room.
paceline::script::Parcel* paceline_parcel_create(const char* folder, std::size_t size);
int paceline_parcel_append(paceline::script::Parcel* parcel, const std::byte* bytes,
                           std::size_t size);
std::size_t paceline_parcel_size(const paceline::script::Parcel* parcel);
// Returns how many bytes it has copied.
std::size_t paceline_parcel_read(const paceline::script::Parcel* parcel, std::size_t offset,
                                 std::byte* to, std::size_t size);
void paceline_parcel_free(paceline::script::Parcel* parcel);

}  // extern "C"
