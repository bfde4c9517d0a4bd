paceline_module(report DEPS core store LINK_PUBLIC nlohmann_json::nlohmann_json)
