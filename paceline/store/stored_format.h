#pragma once

#include <cstdint>
#include <span>
#include <string_view>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/base/text.h"

// Users upgrade Paceline in the middle of a training, so each release reads what earlier releases
// have stored. A reader first migrates the JSON to the current format, and knows only that format.
namespace paceline::store {

// The history of one kind of JSON document, which has its number under the key `format`.
template <typename Json>
struct StoredFormat {
  // Rewrites a document of one format as the next format. It may throw Json::exception if the
  // document is damaged.
  using Migration = void (*)(Json& document);
  static constexpr const char* kKey = "format";

  std::string_view subject;  // As errors name the document, such as "this checkpoint".
  std::uint64_t oldest = 0;  // Format of the first release.
  std::vector<Migration> migrations = {};  // The first one reads `oldest`.

  std::uint64_t current() const { return oldest + migrations.size(); }

  // Returns Code::InvalidArgument for a newer format, and for one from before the first release.
  // Returns Code::Corruption if a migration fails. The caller adds the error's fix and place.
  Status migrate(Json& document) const {
    const auto found = document.find(kKey);
    if (found == document.end() || !found->is_number_unsigned())
      return invalid(cat(subject, " has no format number, so it predates the first release"));
    const auto number = found->template get<std::uint64_t>();
    if (number < oldest)
      return invalid(cat(subject, " has format ", number, ", which predates the first release"));
    if (number > current()) {
      return invalid(cat(subject, " has format ", number,
                         ", but this version of Paceline reads formats up to ", current()));
    }
    try {
      for (const Migration step : std::span(migrations).subspan(number - oldest)) step(document);
      document[kKey] = current();
      return {};
    } catch (const typename Json::exception&) {
      return fail(Code::Corruption, cat(subject, " is damaged"));
    }
  }
};

}  // namespace paceline::store
