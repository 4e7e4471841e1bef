/* Atomic access to memory that several processes share. Addresses are passed as 64-bit integers, like the words.

   The relaxed accesses (`peek`, `peek_byte`, `poke`) are never torn, but are not ordered. Only a `fence`, or a word
   that changes by `swap`, orders them. */

#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>
#include <string.h>

typedef int64_t Word;

/* Load the word at an address, with sequential consistency. */
static inline Word load(Word address) {
    return atomic_load_explicit((_Atomic Word *)address, memory_order_seq_cst);
}

static inline Word peek(Word address) {
    return atomic_load_explicit((_Atomic Word *)address, memory_order_relaxed);
}

static inline Word peek_byte(Word address) {
    return atomic_load_explicit((_Atomic uint8_t *)address, memory_order_relaxed);
}

static inline void poke(Word address, Word word) {
    atomic_store_explicit((_Atomic Word *)address, word, memory_order_relaxed);
}

/* Compare-and-swap the word at an address, with sequential consistency. Return whether the swap succeeded. */
static inline bool swap(Word address, Word expected, Word new) {
    return atomic_compare_exchange_strong_explicit(
        (_Atomic Word *)address, &expected, new, memory_order_seq_cst, memory_order_seq_cst);
}

/* Order the accesses before this acquire-release fence ahead of those after it (free on x86, `dmb ish` on ARM). */
static inline void fence(void) {
    atomic_thread_fence(memory_order_acq_rel);
}

/* Copy bytes. Another process may change the source during the copy, which the caller must detect. */
static inline void copy(Word to, Word source, Word length) {
    memcpy((void *)to, (const void *)source, (size_t)length);
}
