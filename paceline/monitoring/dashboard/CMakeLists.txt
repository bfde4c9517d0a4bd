paceline_module(dashboard DEPS base LINK_PUBLIC nlohmann_json::nlohmann_json)

# Joins files of this folder. CMake runs again when one of them changes.
function(dashboard_join result)
  set(all "")
  foreach(name ${ARGN})
    file(READ ${name} text)
    string(APPEND all "${text}\n")
  endforeach()
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${ARGN})
  set(${result} "${all}" PARENT_SCOPE)
endfunction()

# The dashboard's Content-Security-Policy names its script and its style by their SHA-256 in Base64.
function(dashboard_hash result text)
  set(digits ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/)
  string(SHA256 hex "${text}")
  set(hash sha256-)
  foreach(bit RANGE 0 252 6)
    math(EXPR at "${bit} / 4")
    string(SUBSTRING ${hex}0 ${at} 2 byte)
    math(EXPR at "(0x${byte} >> (2 - ${bit} % 4)) & 63")
    string(SUBSTRING ${digits} ${at} 1 digit)
    string(APPEND hash ${digit})
  endforeach()
  set(${result} ${hash}= PARENT_SCOPE)
endfunction()

dashboard_join(style third_party/uplot/uPlot.min.css web/dashboard.css)
dashboard_join(script third_party/uplot/uPlot.iife.min.js
  web/dom.js web/format.js web/run.js web/summary.js web/curves.js web/lanes.js web/zoom.js web/machines.js web/details.js web/main.js)
dashboard_join(licence third_party/uplot/LICENSE)
dashboard_hash(style_hash "${style}")
dashboard_hash(script_hash "${script}")
dashboard_join(html web/index.html)
string(CONFIGURE "${html}" html @ONLY)

file(CONFIGURE OUTPUT html.cc @ONLY CONTENT [[
namespace paceline::monitoring {
extern const char kHtml[] = R"paceline_html(@html@)paceline_html";
}
]])
target_sources(paceline_dashboard PRIVATE ${CMAKE_CURRENT_BINARY_DIR}/html.cc)
set_source_files_properties(${CMAKE_CURRENT_BINARY_DIR}/html.cc PROPERTIES COMPILE_OPTIONS -Wno-overlength-strings)
