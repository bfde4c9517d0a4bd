#include "paceline/runtime/child/gpu_offer.h"

#include <nlohmann/json.hpp>

#include "paceline/base/json.h"
#include "paceline/store/run_folder.h"

namespace paceline::runtime {

NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(GpuOffer, uuid, torch_folder, spare_bytes, reserve)

namespace {

constexpr const char* kOfferFile = "gpu-offer.json";

}  // namespace

void write_gpu_offer(const std::filesystem::path& folder, const GpuOffer& offer) {
  static_cast<void>(store::write_file(folder / kOfferFile, nlohmann::json(offer).dump()));
}

std::optional<GpuOffer> read_gpu_offer(const std::filesystem::path& folder) {
  const auto text = store::read_file(folder / kOfferFile);
  if (!text) return std::nullopt;
  try {
    return parse_json_or_null(*text, kLocalJson).get<GpuOffer>();
  } catch (const nlohmann::json::exception&) {
    return std::nullopt;
  }
}

}  // namespace paceline::runtime
