#include "paceline/parameter_server/server/calm_copy.h"

#include <algorithm>

#include "paceline/base/copy.h"
#include "paceline/processing/residence.h"

namespace paceline::parameter_server {

void CalmCopy::follow(Version calm, std::span<const float> shard, std::size_t dense_count) {
  if (calm == calm_) return;
  if (calm == 0) {
    *this = CalmCopy(*processor_);
    return;
  }
  calm_ = calm;
  if (dense_.size() != dense_count) dense_ = processor_->allocate(dense_count);
  processing::relocate(*processor_, dense_);
  processing::copy(*processor_, shard.first(dense_count), dense_.span());
  is_kept_.resize(shard.size() - dense_count);
  for (const Row& row : rows_) is_kept_[row.place - dense_count] = false;
  rows_.clear();
  row_values_.clear();
}

void CalmCopy::keep_row(std::uint64_t place, std::span<const float> row) {
  if (calm_ == 0 || is_kept_[place - dense_.size()]) return;
  is_kept_[place - dense_.size()] = true;
  rows_.push_back({place, row.size()});
  row_values_.insert(row_values_.end(), row.begin(), row.end());
}

std::vector<std::uint64_t> CalmCopy::restore(std::span<float> shard) {
  processing::copy(*processor_, dense_.span(), shard.first(dense_.size()));
  std::vector<std::uint64_t> places;
  places.reserve(rows_.size());
  std::span<const float> values = row_values_;
  for (const Row& row : rows_) {
    copy_to(values.first(row.size), shard.subspan(row.place).begin());
    values = values.subspan(row.size);
    places.push_back(row.place);
  }
  *this = CalmCopy(*processor_);
  std::ranges::sort(places);
  return places;
}

}  // namespace paceline::parameter_server
