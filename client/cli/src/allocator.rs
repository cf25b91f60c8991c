//! The memory allocator. Durable puts use less CPU time with jemalloc than with glibc's allocator, and its background threads return freed
//! memory to the system.

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The options that jemalloc reads before `main`, as a pointer to a C string. The variable `_RJEM_MALLOC_CONF` overrides them.
///
/// By default, each of four arenas per core keeps the memory of its own peak for ten seconds. Large requests that move between threads then
/// take twice the memory budget. With these options, all blocks of 256 KiB or more share one arena, and the number of other arenas does not
/// grow with the machine. Free pages are returned within 250 ms, because a second of large requests can free more than the whole budget.
///
/// Each thread also caches freed blocks, and trims that cache only while it allocates. Caching only small blocks limits the memory that the
/// many mostly idle prefetch threads keep.
#[allow(
    unsafe_code,
    reason = "jemalloc declares this symbol as a weak `const char *`, for the program to define"
)]
#[unsafe(export_name = "_rjem_malloc_conf")]
static OPTIONS: &[u8; 71] =
    b"narenas:4,oversize_threshold:262144,dirty_decay_ms:250,tcache_max:2048\0";
