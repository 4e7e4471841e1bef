/* BLAKE2b (RFC 7693) with a digest of 8 bytes and no key. For a small input, calling hashlib costs more than hashing. */

#include <stdint.h>
#include <string.h>

_Static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "words are copied without swapping their bytes");

enum { BLOCK_BYTES = 128 };

typedef struct {
    uint64_t state[8], block[16], total_bytes;
    size_t filled_bytes;
} Blake2b;

static const uint64_t IV[8] = {
    0x6a09e667f3bcc908, 0xbb67ae8584caa73b, 0x3c6ef372fe94f82b, 0xa54ff53a5f1d36f1,
    0x510e527fade682d1, 0x9b05688c2b3e6c1f, 0x1f83d9abfb41bd6b, 0x5be0cd19137e2179,
};
static const uint8_t SIGMA[10][16] = {
    {0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15}, {14, 10, 4, 8, 9, 15, 13, 6, 1, 12, 0, 2, 11, 7, 5, 3},
    {11, 8, 12, 0, 5, 2, 15, 13, 10, 14, 3, 6, 7, 1, 9, 4}, {7, 9, 3, 1, 13, 12, 11, 14, 2, 6, 5, 10, 4, 0, 15, 8},
    {9, 0, 5, 7, 2, 4, 10, 15, 14, 1, 11, 12, 6, 8, 3, 13}, {2, 12, 6, 10, 0, 11, 8, 3, 4, 13, 7, 5, 15, 14, 1, 9},
    {12, 5, 1, 15, 14, 13, 4, 10, 0, 7, 6, 3, 9, 2, 8, 11}, {13, 11, 7, 14, 12, 1, 3, 9, 5, 0, 15, 4, 8, 6, 2, 10},
    {6, 15, 14, 9, 11, 3, 0, 8, 12, 2, 13, 7, 1, 4, 10, 5}, {10, 2, 8, 4, 7, 6, 1, 5, 15, 11, 9, 14, 3, 12, 13, 0},
};

static inline uint64_t rotate_right(uint64_t word, int bits) {
    return word >> bits | word << (64 - bits);
}

static inline void blake2b_mix(uint64_t *v, int a, int b, int c, int d, uint64_t x, uint64_t y) {
    v[a] += v[b] + x;
    v[d] = rotate_right(v[d] ^ v[a], 32);
    v[c] += v[d];
    v[b] = rotate_right(v[b] ^ v[c], 24);
    v[a] += v[b] + y;
    v[d] = rotate_right(v[d] ^ v[a], 16);
    v[c] += v[d];
    v[b] = rotate_right(v[b] ^ v[c], 63);
}

static void blake2b_compress(Blake2b *hash, int is_last) {
    const uint64_t *m = hash->block;
    uint64_t v[16];
    for (int i = 0; i < 8; i++) {
        v[i] = hash->state[i];
        v[i + 8] = IV[i];
    }
    hash->total_bytes += hash->filled_bytes;
    hash->filled_bytes = 0;
    v[12] ^= hash->total_bytes;
    if (is_last)
        v[14] = ~v[14];
#pragma GCC unroll 12
    for (int round = 0; round < 12; round++) {
        const uint8_t *s = SIGMA[round % 10];
        blake2b_mix(v, 0, 4, 8, 12, m[s[0]], m[s[1]]);
        blake2b_mix(v, 1, 5, 9, 13, m[s[2]], m[s[3]]);
        blake2b_mix(v, 2, 6, 10, 14, m[s[4]], m[s[5]]);
        blake2b_mix(v, 3, 7, 11, 15, m[s[6]], m[s[7]]);
        blake2b_mix(v, 0, 5, 10, 15, m[s[8]], m[s[9]]);
        blake2b_mix(v, 1, 6, 11, 12, m[s[10]], m[s[11]]);
        blake2b_mix(v, 2, 7, 8, 13, m[s[12]], m[s[13]]);
        blake2b_mix(v, 3, 4, 9, 14, m[s[14]], m[s[15]]);
    }
    for (int i = 0; i < 8; i++)
        hash->state[i] ^= v[i] ^ v[i + 8];
}

static void blake2b_start(Blake2b *hash) {
    memcpy(hash->state, IV, sizeof IV);
    hash->state[0] ^= 0x01010000 | sizeof(uint64_t);
    hash->total_bytes = hash->filled_bytes = 0;
}

static inline void blake2b_update(Blake2b *hash, const char *bytes, size_t size) {
    /* A full block is compressed only once more bytes follow, because the last block is treated differently. */
    while (size > BLOCK_BYTES - hash->filled_bytes) {
        size_t taken = BLOCK_BYTES - hash->filled_bytes;
        memcpy((char *)hash->block + hash->filled_bytes, bytes, taken);
        hash->filled_bytes = BLOCK_BYTES;
        blake2b_compress(hash, 0);
        bytes += taken;
        size -= taken;
    }
    memcpy((char *)hash->block + hash->filled_bytes, bytes, size);
    hash->filled_bytes += size;
}

/* Return the digest as a big-endian number. */
static uint64_t blake2b_finish(Blake2b *hash) {
    memset((char *)hash->block + hash->filled_bytes, 0, BLOCK_BYTES - hash->filled_bytes);
    blake2b_compress(hash, 1);
    return __builtin_bswap64(hash->state[0]);
}
