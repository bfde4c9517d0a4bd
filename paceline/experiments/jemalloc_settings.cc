// These settings make jemalloc keep its memory, in huge pages where the system has them. Fresh
// pages are slow, and each event of a large simulation touches much of its memory. There is only
// one arena, because a failure to create another one would end the process without a message.
extern "C" const char* malloc_conf;
const char* malloc_conf =
    "narenas:1,thp:always,metadata_thp:always,dirty_decay_ms:-1,muzzy_decay_ms:-1";
