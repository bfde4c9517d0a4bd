#pragma once

// PACELINE_VECTOR_CLONES compiles a function for several vector widths. The loader picks the widest
// that the processor has. All clones give the same bits: the build allows neither contraction nor
// reassociation, and +, *, / and sqrt round alike in each.
//
// Sanitizer builds have no clones, because the loader would pick one before their runtime starts.
#if defined(__has_feature)
#if __has_feature(address_sanitizer) || __has_feature(thread_sanitizer)
#define PACELINE_SANITIZED
#endif
#elif defined(__SANITIZE_ADDRESS__) || defined(__SANITIZE_THREAD__)
#define PACELINE_SANITIZED
#endif

// Clang 15 does not emit all inline functions that a clone calls.
#if defined(__x86_64__) && defined(__gnu_linux__) && !defined(PACELINE_SANITIZED) && \
    (!defined(__clang__) || __clang_major__ > 15)
#define PACELINE_VECTOR_CLONES __attribute__((target_clones("avx512f", "avx2", "default")))
#else
#define PACELINE_VECTOR_CLONES
#endif
