#include "paceline/experiments/setup.h"

int main(int argc, char** argv) { return paceline::experiments::run_program(argc, argv, {}); }
