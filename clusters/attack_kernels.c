/* The inner loops of the search for the worst crashes. `attack_kernels.py` documents both functions, and guarantees
   that all sizes and pointers are valid.

   Rows are closed neighbourhoods: indices[indptr[v]] to indices[indptr[v + 1] - 1] are process v and its neighbours.
   A set of processes covers the union of their rows. */

#include <math.h>
#include <stdbool.h>
#include <stdint.h>

/* The first and last annealing temperature, in covered processes. A hotter start would undo the greedy solution. */
static const double HOT = 0.5, COLD = 0.1;
/* The work that is charged for proposing a swap, in row entries. */
enum { PROPOSAL = 10 };
/* One proposal in FAR picks from all processes, not just nearby ones, so the search can reach other components. */
enum { FAR = 16 };
enum { NOBODY = -1 };

/* A bucket queue of processes, keyed by cost. Each bucket is a doubly linked FIFO list. */
typedef struct {
    int64_t *cost, *first, *last, *before, *after;
} Queues;

static void enter(Queues queues, int64_t v) {
    int64_t cost = queues.cost[v], last = queues.last[cost];
    queues.before[v] = last;
    queues.after[v] = NOBODY;
    *(last == NOBODY ? &queues.first[cost] : &queues.after[last]) = v;
    queues.last[cost] = v;
}

static void leave(Queues queues, int64_t v) {
    int64_t cost = queues.cost[v], before = queues.before[v], after = queues.after[v];
    *(before == NOBODY ? &queues.first[cost] : &queues.after[before]) = after;
    *(after == NOBODY ? &queues.last[cost] : &queues.before[after]) = before;
}

/* Grow `chosen` greedily into `order`, and return the size of the resulting set. `work` must hold 3 n + 2 (n + 1)
   integers, and `inside` and `covered` must be all false. */
int64_t grow(const int64_t *indptr, const int32_t *indices, int64_t n, const int64_t *chosen, int64_t chosen_count,
             int64_t size, int64_t limit, int64_t slope, int64_t *work, bool *inside, bool *covered, int64_t *order,
             int64_t *covers) {
    Queues queues = {work, work + n, work + 2 * n + 1, work + 3 * n + 2, work + 4 * n + 2};
    for (int64_t cost = 0; cost <= n; cost++)
        queues.first[cost] = queues.last[cost] = NOBODY;
    for (int64_t v = 0; v < n; v++) {
        queues.cost[v] = indptr[v + 1] - indptr[v]; /* the number of new processes that adding v would cover */
        enter(queues, v);
    }
    int64_t count = 0, k = 0, cheapest = 0;
    for (; k < size; k++) {
        int64_t v;
        if (k < chosen_count) {
            v = chosen[k];
        } else {
            while (queues.first[cheapest] == NOBODY)
                cheapest++;
            if (count + cheapest + slope * (k + 1) > limit)
                break;
            v = queues.first[cheapest];
        }
        leave(queues, v);
        inside[v] = true;
        for (int64_t a = indptr[v]; a < indptr[v + 1]; a++) {
            int64_t u = indices[a];
            if (covered[u])
                continue;
            covered[u] = true;
            count++;
            for (int64_t b = indptr[u]; b < indptr[u + 1]; b++) {
                int64_t w = indices[b];
                if (inside[w])
                    continue;
                leave(queues, w);
                queues.cost[w]--;
                enter(queues, w);
                if (queues.cost[w] < cheapest)
                    cheapest = queues.cost[w];
            }
        }
        order[k] = v;
        covers[k] = count;
    }
    return k;
}

/* Return the next number of the splitmix64 generator. */
static uint64_t draw(uint64_t *state) {
    uint64_t word = *state += 0x9E3779B97F4A7C15;
    word = (word ^ (word >> 30)) * 0xBF58476D1CE4E5B9;
    word = (word ^ (word >> 27)) * 0x94D049BB133111EB;
    return word ^ (word >> 31);
}

static int64_t draw_below(uint64_t *state, int64_t bound) {
    return (int64_t)(((draw(state) >> 32) * (uint64_t)bound) >> 32);
}

/* Anneal `chosen` in place, and return how many processes the final set covers. `times` counts the members that cover
   each process; it and `inside` must start zeroed. */
int64_t anneal(const int64_t *indptr, const int32_t *indices, int64_t n, int64_t *chosen, int64_t chosen_count,
               int64_t work, int64_t seed, bool *inside, int32_t *times) {
    uint64_t state = (uint64_t)seed;
    int64_t count = 0;
    for (int64_t i = 0; i < chosen_count; i++) {
        inside[chosen[i]] = true;
        for (int64_t a = indptr[chosen[i]]; a < indptr[chosen[i] + 1]; a++)
            count += times[indices[a]]++ == 0;
    }
    for (int64_t done = PROPOSAL; done < work + PROPOSAL; done += PROPOSAL) {
        double temperature = HOT * pow(COLD / HOT, (double)done / (double)work);
        int64_t i = draw_below(&state, chosen_count), goes = chosen[i], comes;
        if (draw_below(&state, FAR) == 0) {
            comes = draw_below(&state, n);
        } else {
            int64_t v = chosen[draw_below(&state, chosen_count)];
            int64_t u = indices[indptr[v] + draw_below(&state, indptr[v + 1] - indptr[v])];
            comes = indices[indptr[u] + draw_below(&state, indptr[u + 1] - indptr[u])];
        }
        if (inside[comes])
            continue;
        done += indptr[comes + 1] - indptr[comes] + indptr[goes + 1] - indptr[goes];
        int64_t more = 0;
        for (int64_t a = indptr[comes]; a < indptr[comes + 1]; a++)
            more += times[indices[a]]++ == 0;
        for (int64_t a = indptr[goes]; a < indptr[goes + 1]; a++)
            more -= --times[indices[a]] == 0;
        if (more <= 0 || (double)(draw(&state) >> 11) * 0x1p-53 < exp((double)-more / temperature)) {
            chosen[i] = comes;
            inside[goes] = false;
            inside[comes] = true;
            count += more;
        } else {
            for (int64_t a = indptr[goes]; a < indptr[goes + 1]; a++)
                times[indices[a]]++;
            for (int64_t a = indptr[comes]; a < indptr[comes + 1]; a++)
                times[indices[a]]--;
        }
    }
    return count;
}
