/* Memory operations on shared memory: atomic, revocable, and lock-free.

   Theory of operation. A *segment* (one file, mapped by every process of a host) is one memory of the model. No
   server runs at the memory. Every process runs the functions below on the same bytes, and the processes coordinate
   through 64-bit words that change only by sequentially consistent compare-and-swap:

       sequence (40 bits) | buffer (24)

   *Buffer ownership.* A region has one buffer for each register, one for its permission, and one for each process.
   The memory's owner counts as the last process. Each of these is a *holder*: it has a word that names the buffer
   that it currently holds. No buffer ever has two holders. A permission is stored like any other value, with one
   byte of rights per process.

   *Writing* exchanges two buffers. The writer fills its own buffer, and records in the buffer's header the target
   holder and the current words of both the target and itself. It then swaps the region's single *latest* word from
   (s, ...) to (s+1, its buffer). This swap is the linearization point of every register write and of every
   permission change. From then on, the register holds the writer's buffer, and the writer holds the register's old
   one. **Every** later operation, by any process, first completes the latest write: it swaps the two holders' words
   to those with sequence s+1. A writer that is killed or paused at any point therefore leaves a write that either
   took effect or did not, and blocks no other process.

   *Why a paused writer is harmless.* It copies only into its own buffer, which belongs to no register and no other
   process, however long it is paused and whatever is written meanwhile. Its swap of the latest word fails if
   anything was written in between. A late attempt to complete a write fails too, because the holders' words no
   longer have the sequences that it expects.

   *Why revocation is a barrier.* A permission change is a single swap of the latest word, however many registers the
   region has. A write checks its rights after reading the latest word, and then swaps that same word. The permission
   that it saw is therefore still in force when the write takes effect. Whenever a stale writer resumes, its swap
   fails, it checks the permission again, and it returns NAK without any effect.

   *Reading.* A reader completes the latest write, loads the permission, loads the register's word, and copies the
   buffer that this word names. That buffer may be exchanged and refilled during the copy, but a writer first stores
   in the header the word by which it holds the buffer. If that field is unchanged after the copy, the value is not
   torn. If the permission is unchanged as well, there was an instant during the read at which that permission was in
   force and the register held this value. This holds because writes are completed in order, so a reader that sees
   one completed write sees all earlier ones. A read of several registers reads each one at a separate instant.

   *Instances.* A buffer's header records the protocol instance to which its value belongs. The memory's owner opens
   a new instance by writing the initial permission, tagged with that instance. An operation of another instance then
   finds a permission with the wrong tag, and returns NAK without any effect. All registers read as empty, because
   their values belong to another instance. Regions switch one after the other, so start the new instance only after
   all have switched.

   *Memory crashes.* The crash word holds the last instance in which this memory crashed (-1 if it never has). Every
   operation checks it after taking effect and before responding. A response therefore implies that the operation
   took effect before the crash. A write that slips in after the crash is never observed, because no read that could
   see it responds. The word is never reset, since the next instance has a higher number.

   *Progress.* A swap fails only because another process's swap succeeded, and no process ever waits. A writer that
   retries does not copy its value again. A reader retries only if the permission changed during its copy, or if the
   register was written and that writer has already started its next write.

   *Wrap-around.* A word must not return to an earlier value while a process is paused between reading and swapping
   it (the ABA problem). Sequences wrap after 2**40, about 10**12, writes. A process would have to be paused between
   two particular instructions for exactly that many writes, which take more than 15 hours at 50 ns each.

   *Assumptions.* Only one OS process uses a process number at a time. Its threads may share the number, because
   these functions hold the GIL. Any process can overwrite the bytes directly, so the design isolates crashes, bugs
   and injected Byzantine behaviour, but not hostile native code that runs as the same user.

   The upper-case constants are defined in `words.py`, and the build passes them to the compiler. */

#include "atomics.h"

enum { STALE = -4 };

/* Return the address of the buffer that a word names. */
static Word buffer_of(Word region, Word word) {
    return region + peek(region + FIRST_BUFFER) + (word & BUFFER_MASK) * peek(region + BUFFER_STRIDE);
}

/* Complete the latest write, so that its writer and its target have exchanged buffers. Return the latest word. */
static Word carry_out_latest(Word region) {
    Word latest = load(region + LATEST);
    Word buffer = buffer_of(region, latest);
    Word holder = region + peek(buffer + GOES_TO);
    if (load(holder) != latest) {
        Word instead_of = peek(buffer + INSTEAD_OF);
        Word writer = region + peek(buffer + COMES_FROM);
        Word held_as = peek(buffer + HELD_AS);
        fence();
        if (load(region + LATEST) == latest) { /* otherwise it is complete, and the header may be reused */
            swap(writer, held_as, (latest & SEQUENCE_MASK) | (instead_of & BUFFER_MASK));
            swap(holder, instead_of, latest);
        }
    }
    return latest;
}

/* Copy a value into the process's own buffer. Return the address of the process's holder word. */
static Word fill(Word region, Word process, Word instance, Word source, Word length) {
    carry_out_latest(region); /* the latest write may be this process's own */
    Word writer = region + peek(region + FIRST_PROCESS) + 8 * process;
    Word held_as = load(writer);
    Word buffer = buffer_of(region, held_as);
    fence(); /* a reader that sees any store below also sees that the buffer was exchanged */
    poke(buffer + HELD_AS, held_as);
    fence(); /* a reader that sees any store below also sees the new HELD_AS */
    poke(buffer + COMES_FROM, writer - region);
    poke(buffer + LENGTH, length);
    poke(buffer + WRITTEN_IN, ~instance);
    copy(buffer + BUFFER_HEADER, source, length);
    return writer;
}

/* Return the next write's word, without its buffer. The sum is unsigned, because signed overflow is undefined in C. */
static Word next_sequence(Word latest) {
    return (Word)((uint64_t)(latest & SEQUENCE_MASK) + SEQUENCE_ONE);
}

/* Exchange the writer's filled buffer with that of `holder`. Return false if anything was written since `latest`. */
static bool take_effect(Word region, Word latest, Word writer, Word holder) {
    Word held_as = load(writer);
    Word buffer = buffer_of(region, held_as);
    poke(buffer + GOES_TO, holder - region);
    poke(buffer + INSTEAD_OF, load(holder));
    return swap(region + LATEST, latest, next_sequence(latest) | (held_as & BUFFER_MASK));
}

/* Return the permission's word, and store this process's rights in `rights`. The rights are valid only if the
   permission is still in force afterwards, which `in_force` checks. */
static Word authority(Word region, Word process, Word instance, Word *rights) {
    Word permission = load(region + peek(region + PERMISSION));
    Word buffer = buffer_of(region, permission);
    *rights = 0;
    if (peek(buffer + WRITTEN_IN) == ~instance)
        *rights = peek_byte(buffer + BUFFER_HEADER + process);
    return permission;
}

/* Return whether `permission` is still the region's current permission word. */
static bool in_force(Word region, Word permission) {
    fence(); /* orders the reads made under this permission before the check */
    return load(region + peek(region + PERMISSION)) == permission;
}

/* Copy the value that `held` names to `to`. Return its length, -NEVER_WRITTEN, or STALE if it was overwritten. */
static Word fetch(Word region, Word instance, Word holder, Word held, Word to) {
    Word buffer = buffer_of(region, held);
    Word held_as = peek(buffer + HELD_AS);
    Word written_in = peek(buffer + WRITTEN_IN);
    Word length = peek(buffer + LENGTH);
    fence(); /* finish reading the header before checking the register again */
    if (load(holder) != held)
        return STALE;
    if (written_in != ~instance)
        return -NEVER_WRITTEN;
    copy(to, buffer + BUFFER_HEADER, length);
    fence(); /* finish the copy before checking the header again */
    if (peek(buffer + HELD_AS) != held_as)
        return STALE;
    return length;
}

/* Return whether the memory has not crashed in this instance. Call this after the operation has taken effect. */
static bool alive(Word region, Word instance) {
    return load(region + peek(region + CRASH_WORD)) < instance;
}

static bool has_register(Word region, Word number) {
    return 0 <= number && number < peek(region + REGISTERS);
}

static Word write_one(Word region, Word process, Word instance, Word number, Word source, Word length) {
    if (!has_register(region, number))
        return REFUSED;
    Word writer = fill(region, process, instance, source, length);
    while (true) {
        Word rights, latest = carry_out_latest(region);
        Word permission = authority(region, process, instance, &rights);
        if ((rights & WRITE) == 0) {
            if (in_force(region, permission))
                return REFUSED;
        } else if (take_effect(region, latest, writer, region + REGION_HEADER + 8 * number)) {
            return DONE;
        }
    }
}

/* Write to one register of every memory in the context. Return the outcomes (DONE, REFUSED or CRASHED) packed into
   OUTCOME_BITS each, with memory 0 in the lowest bits. The result is 0 if all writes succeeded. */
static Word write_all(Word context, Word number, Word source, Word length) {
    Word process = peek(context + PROCESS), instance = peek(context + INSTANCE), memories = peek(context + MEMORIES);
    Word outcomes = 0;
    for (Word memory = 0; memory < memories; memory++) {
        Word region = peek(context + REGIONS + 8 * memory);
        Word outcome = write_one(region, process, instance, number, source, length);
        if (!alive(region, instance))
            outcome = CRASHED;
        outcomes |= outcome << (OUTCOME_BITS * memory);
    }
    return outcomes;
}

/* Return a counter that changes with every write and every permission change in any of the context's regions. */
static Word count_changes(Word context) {
    Word memories = peek(context + MEMORIES), writes = 0;
    for (Word memory = 0; memory < memories; memory++)
        writes += (load(peek(context + REGIONS + 8 * memory) + LATEST) & SEQUENCE_MASK) / SEQUENCE_ONE;
    return writes;
}

static Word read_one(Word region, Word process, Word instance, Word number, Word to) {
    if (!has_register(region, number))
        return -REFUSED;
    Word holder = region + REGION_HEADER + 8 * number;
    while (true) {
        carry_out_latest(region);
        Word rights, permission = authority(region, process, instance, &rights);
        Word length = -REFUSED;
        if ((rights & READ) != 0)
            length = fetch(region, instance, holder, load(holder), to);
        if (length != STALE && in_force(region, permission))
            return length;
    }
}

/* Read a register of the context's first memory into the context's result area. Return the value's length, or
   -NEVER_WRITTEN, -REFUSED or -CRASHED. */
static Word read_first(Word context, Word number) {
    Word region = peek(context + REGIONS), instance = peek(context + INSTANCE);
    Word length = read_one(region, peek(context + PROCESS), instance, number, context + RESULT);
    return alive(region, instance) ? length : -CRASHED;
}

static Word swap_one(Word context, Word region, Word instance, Word number, Word expected, Word expected_length,
                     Word source, Word length) {
    if (!has_register(region, number))
        return -REFUSED;
    Word holder = region + REGION_HEADER + 8 * number;
    Word process = peek(context + PROCESS), result = context + RESULT;
    Word writer = fill(region, process, instance, source, length);
    Word compared = -1; /* not a valid holder word, so the first pass always compares */
    Word old_length = 0;
    bool equal = false;
    while (true) {
        Word rights, latest = carry_out_latest(region);
        Word permission = authority(region, process, instance, &rights);
        if (rights != READ_WRITE) {
            if (in_force(region, permission))
                return -REFUSED;
            continue;
        }
        Word held = load(holder);
        if (held != compared) {
            old_length = fetch(region, instance, holder, held, result);
            if (old_length == STALE)
                continue;
            compared = held;
            equal = old_length == expected_length &&
                    (old_length <= 0 || memcmp((void *)result, (void *)expected, (size_t)old_length) == 0);
        }
        if (equal) {
            if (take_effect(region, latest, writer, holder))
                return old_length;
        } else if (in_force(region, permission)) {
            return old_length;
        }
    }
}

/* Write to a register of the context's first memory if it holds the expected bytes. An expected length of
   -NEVER_WRITTEN stands for an empty register. Copy the old value into the context's result area, and return its
   length, or -NEVER_WRITTEN, -REFUSED or -CRASHED. The write took effect if the old value is the expected one. */
static Word compare_and_swap_first(Word context, Word number, Word expected, Word expected_length, Word source,
                                   Word length) {
    Word region = peek(context + REGIONS), instance = peek(context + INSTANCE);
    Word old_length = swap_one(context, region, instance, number, expected, expected_length, source, length);
    return alive(region, instance) ? old_length : -CRASHED;
}

/* Read the permission into the context's result area: its word, its instance, whether the memory is alive, and each
   process's rights. Return the total length. */
static Word read_permission_first(Word context) {
    Word region = peek(context + REGIONS), instance = peek(context + INSTANCE), result = context + RESULT;
    Word rights, permission, written_in, length;
    do {
        carry_out_latest(region);
        permission = authority(region, 0, instance, &rights);
        Word buffer = buffer_of(region, permission);
        written_in = ~peek(buffer + WRITTEN_IN);
        length = peek(buffer + LENGTH);
        copy(result + PERMISSION_HEADER, buffer + BUFFER_HEADER, length);
    } while (!in_force(region, permission));
    poke(result, permission);
    poke(result + 8, written_in);
    poke(result + 16, alive(region, instance));
    return PERMISSION_HEADER + length;
}

/* Install new rights if the permission's word is still `seen`. Return DONE, OVERTAKEN or CRASHED. */
static Word change_permission_first(Word context, Word seen, Word source, Word length) {
    Word region = peek(context + REGIONS), instance = peek(context + INSTANCE);
    Word holder = region + peek(region + PERMISSION);
    Word writer = fill(region, peek(context + PROCESS), instance, source, length);
    Word outcome = OVERTAKEN;
    while (outcome != DONE) {
        Word latest = carry_out_latest(region);
        if (load(holder) != seen)
            break;
        if (take_effect(region, latest, writer, holder))
            outcome = DONE;
    }
    return alive(region, instance) ? outcome : CRASHED;
}

/* Crash the memory: from now on, no operation of this instance or an earlier one gets a response. */
static void crash_memory(Word crash_word, Word instance) {
    Word last = load(crash_word);
    while (last < instance && !swap(crash_word, last, instance))
        last = load(crash_word);
}
