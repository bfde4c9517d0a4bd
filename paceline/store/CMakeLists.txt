paceline_module(store DEPS core net LINK_PUBLIC nlohmann_json::nlohmann_json)
