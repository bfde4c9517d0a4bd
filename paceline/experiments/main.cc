#include "paceline/experiments/setup.h"

int main(int argc, char** argv) { return paceline::lab::run_program(argc, argv, {}); }
