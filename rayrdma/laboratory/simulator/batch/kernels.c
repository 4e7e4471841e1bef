/* The inner loops of a batch run of hybrid Ben-Or consensus. `kernels.py` wraps and documents the exported functions.
 * It passes valid sizes and pointers, so nothing is checked here. */

#include <stdbool.h>
#include <stdint.h>
#include <string.h>

#ifdef __x86_64__
#define COUNTS_BITS __attribute__((target("popcnt"))) /* every x86-64 processor since 2008 has popcnt */
#else
#define COUNTS_BITS
#endif

enum { FIRST, ARRIVAL };  /* purposes of random draws; must match kernels.py */
enum { NOBODY = 3 };      /* the value of a consensus object with no live user, as in kernels.py */
enum { AHEAD = 16 };      /* the number of messages that are drawn and prefetched in one batch */
enum { NEAR = 8 };        /* count votes one by one once this many messages could complete the quorum */

static const uint64_t STEP = 0x9E3779B97F4A7C15;

/* The finaliser of splitmix64. */
static uint64_t mix(uint64_t word) {
    word = (word ^ (word >> 30)) * 0xBF58476D1CE4E5B9;
    word = (word ^ (word >> 27)) * 0x94D049BB133111EB;
    return word ^ (word >> 31);
}

/* Map a random word to a number from 0 to `bound` - 1, uniformly except for a bias of `bound` in 2^32. */
static int64_t below(uint64_t word, uint64_t bound) {
    return (int64_t)(((word >> 32) * bound) >> 32);
}

uint64_t draw(int64_t seed, int64_t purpose, int64_t phase, int64_t process) {
    uint64_t word = mix((uint64_t)seed + STEP);
    word = mix((word ^ (uint64_t)purpose) + STEP);
    word = mix((word ^ (uint64_t)phase) + STEP);
    return mix((word ^ (uint64_t)process) + STEP);
}

int64_t first_of(int64_t seed, int64_t phase, int64_t object, int64_t members) {
    return below(draw(seed, FIRST, phase, object), (uint64_t)members);
}

void draws(int64_t seed, int64_t purpose, int64_t phase, const int32_t *processes, int64_t count, uint64_t *words) {
    for (int64_t position = 0; position < count; position++)
        words[position] = draw(seed, purpose, phase, processes[position]);
}

/* Do one step of a Fisher-Yates shuffle, and return the index that was swapped with `position`. */
static int32_t exchange(int32_t *order, int64_t senders, int64_t position, uint64_t word) {
    int64_t other = position + below(word, (uint64_t)(senders - position));
    int32_t held = order[position];
    order[position] = order[other];
    order[other] = held;
    return (int32_t)other;
}

void arrivals(int64_t seed, int64_t phase, int64_t process, int32_t *order, int64_t senders) {
    uint64_t state = draw(seed, ARRIVAL, phase, process);
    for (int64_t position = 0; position < senders; position++)
        exchange(order, senders, position, mix(state += STEP));
}

void agree(int64_t seed, int64_t phase, int64_t first, const int64_t *pointers, const int32_t *members,
           const int8_t *votes, int8_t *agreed, int64_t objects) {
    for (int64_t number = 0; number < objects; number++) {
        int64_t live = pointers[number + 1] - pointers[number];
        agreed[number] =
            live ? votes[members[pointers[number] + first_of(seed, phase, first + number, live)]] : NOBODY;
    }
}

COUNTS_BITS static int64_t count_bits(const uint64_t *bits, int64_t words) {
    int64_t count = 0;
    for (int64_t word = 0; word < words; word++)
        count += __builtin_popcountll(bits[word]);
    return count;
}

/* Return how many votes can be recorded before the bits must be recounted: `missing`, or 0 if the quorum is so close
 * that each vote must be counted. `widest` is the number of votes in the largest message. */
static int64_t least_missing(int64_t missing, int64_t widest) {
    return missing > NEAR * widest ? missing : 0;
}

COUNTS_BITS void hear(int64_t seed, int64_t phase, const int32_t *receivers, int64_t receiver_count,
                      const int64_t *pointers, int64_t senders, const int32_t *codes, int64_t words, int64_t need,
                      int32_t *taken, int32_t *represented, int32_t *counts, uint64_t *bits, int32_t *order,
                      int32_t *swapped) {
    int64_t starts[AHEAD], ends[AHEAD], widest = 0;
    for (int64_t sender = 0; sender < senders; sender++) {
        int64_t width = pointers[sender + 1] - pointers[sender];
        widest = width > widest ? width : widest;
    }
    for (int64_t receiver = 0; receiver < receiver_count; receiver++) {
        uint64_t state = draw(seed, ARRIVAL, phase, receivers[receiver]);
        memset(bits, 0, 3 * (size_t)words * sizeof *bits);
        int64_t count = 0, missing = least_missing(need, widest), position = 0, drawn = 0;
        while (position < senders && count < need) {
            if (position == drawn) {
                drawn = senders < drawn + AHEAD ? senders : drawn + AHEAD;
                for (int64_t ahead = position; ahead < drawn; ahead++) {
                    swapped[ahead] = exchange(order, senders, ahead, mix(state += STEP));
                    int64_t start = pointers[order[ahead]], end = pointers[order[ahead] + 1];
                    starts[ahead % AHEAD] = start;
                    ends[ahead % AHEAD] = end;
                    __builtin_prefetch(codes + start);
                    __builtin_prefetch(codes + end - 1);
                }
            }
            int64_t start = starts[position % AHEAD], end = ends[position % AHEAD];
            position++;
            if (missing > 0) {
                for (int64_t vote = start; vote < end; vote++)
                    bits[codes[vote] >> 6] |= (uint64_t)1 << (codes[vote] & 63);
                missing -= end - start;
                if (missing <= 0) {
                    count = count_bits(bits, 3 * words);
                    missing = least_missing(need - count, widest);
                }
            } else {
                for (int64_t vote = start; vote < end; vote++) {
                    uint64_t *word = &bits[codes[vote] >> 6], bit = (uint64_t)1 << (codes[vote] & 63);
                    count += (*word & bit) == 0;
                    *word |= bit;
                }
            }
        }
        taken[receiver] = (int32_t)position;
        int64_t heard = 0;
        for (int64_t word = 0; word < words; word++)
            heard += __builtin_popcountll(bits[word] | bits[words + word] | bits[2 * words + word]);
        represented[receiver] = (int32_t)heard;
        for (int64_t value = 0; value < 3; value++)
            counts[3 * receiver + value] = (int32_t)count_bits(bits + value * words, words);
        for (int64_t ahead = drawn - 1; ahead >= 0; ahead--) { /* undo the shuffle for the next receiver */
            order[swapped[ahead]] = swapped[ahead];
            order[ahead] = (int32_t)ahead;
        }
    }
}
