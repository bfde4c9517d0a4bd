#include "paceline/trainers/embedded/parcel.h"

#include <algorithm>
#include <new>

#include "paceline/base/copy.h"
#include "paceline/os/spill.h"

using paceline::script::Parcel;

Parcel* paceline_parcel_create(const char* folder, std::size_t size) {
  try {
    return new Parcel{nullptr, paceline::os::make_large_draft(folder, size), size};
  } catch (const std::bad_alloc&) {
    return nullptr;
  }
}

int paceline_parcel_append(Parcel* parcel, const std::byte* bytes, std::size_t size) {
  if (!parcel->draft || size > parcel->missing) return 0;
  try {
    parcel->draft->append({bytes, size});
    parcel->missing -= size;
    if (parcel->missing == 0) parcel->payload = std::exchange(parcel->draft, nullptr)->finish();
    return 1;
  } catch (const std::bad_alloc&) {
    return 0;
  }
}

std::size_t paceline_parcel_size(const Parcel* parcel) { return size_of(parcel->payload); }

std::size_t paceline_parcel_read(const Parcel* parcel, std::size_t offset, std::byte* to,
                                 std::size_t size) {
  size = std::min(size, size_of(parcel->payload) - std::min(offset, size_of(parcel->payload)));
  if (size > 0) paceline::copy_to(slice(parcel->payload, offset, size)->bytes(), to);
  return size;
}

void paceline_parcel_free(Parcel* parcel) { delete parcel; }
