/*
 * A model of what operators do with copies (docs/spec/continuous-backup.md §5 and §6). README.md lists its assumptions.
 *
 * STAGING_FROM_COPY and RESTORE_BY_MISTAKE limit the operator to one kind of restore. Each other name that is tested
 * with #ifdef or #ifndef removes one rule of the design.
 */

#define OBJECTS 5       /* Segments, markers, and changes that only the sites protect */
#ifndef ACTIONS
#define ACTIONS 5       /* Steps of the operator */
#endif
#define DESTINATIONS 3  /* Production's, a copy of it, and an empty one */

#define PRODUCTION 0
#define OTHER 1         /* A restore or a clone */

/* The rules of version 0.2.0, which took a higher generation for a newer state. */
#ifdef GENERATIONS_ONLY
#define APPEND_AFTER_EARLIER_GENERATION
#define APPEND_AFTER_SHORTER_LOG
#define YIELD_TO_ANY_LONGER_LOG
#define MARKER_HALTS
#define YIELD_TO_CLONE
#define NO_WATCH_AFTER_MOVE
#define RECOVER_WITHOUT_COMPARISON
#define PRUNE_ABANDONED_HISTORY
#endif

/* A set of objects has one bit for each. Every segment stands for a new key version and a revocation. */
typedef Cluster {
    byte history;       /* The objects that its state descends from */
    byte head;          /* One of them, or 0 */
    byte sequence;      /* The head's sequence number */
    byte generation;    /* 0 if the cluster does not exist */
    byte destination;
    byte abandoned;     /* What its restore left behind in the destination */
    bool is_running;
    bool is_verified;   /* It has found its own history at the end of the log since it started */
    bool is_moved;      /* It last ran from another data directory, or with another destination */
    bool is_cut_off     /* It cannot reach its destination */
}

/* The newest object. */
typedef Log {
    byte object;
    byte sequence;
    byte generation;
    byte history;
    byte follows;       /* In a marker, the last segment before it; otherwise 0 */
    byte claimed;       /* The segments that a marker follows. Nodes read the object after their head too */
    byte restorable;    /* What a restore gives: the history of the last segment */
    byte stored;        /* What any backup or segment still has */
    bool is_taken_over  /* On purpose: the operator passed --force, or the cluster here gave no sign of life */
}

Cluster cluster[2];
Log log[DESTINATIONS];
byte objects, actions;
byte markers;           /* The set of all markers */
byte acknowledged;

bool stopped_by_mistake, halted_with_only_copy, repair_lost_changes, log_taken_by_mistake;

#define HAS_ALL(set, subset) (((subset) & ~(set)) == 0)
#define CHANGES(set) ((set) & ~markers)
#define LOG(c) log[cluster[c].destination]

/* The invariants */
#define NOTHING_IS_LOST HAS_ALL( \
    cluster[0].history | cluster[1].history | log[0].stored | log[1].stored | log[2].stored, acknowledged)
#define REPAIRS_LOSE_NOTHING (!repair_lost_changes)
#define ONLY_TAKEOVERS_STOP_SERVICE (!stopped_by_mistake)
#define HALTED_NODES_ARE_REDUNDANT (!halted_with_only_copy)
#define ONLY_TAKEOVERS_TAKE_THE_LOG (!log_taken_by_mistake)
#ifndef INVARIANT
#define INVARIANT (NOTHING_IS_LOST && REPAIRS_LOSE_NOTHING && ONLY_TAKEOVERS_STOP_SERVICE && \
    HALTED_NODES_ARE_REDUNDANT && ONLY_TAKEOVERS_TAKE_THE_LOG)
#endif

/* §5: how a cluster's state relates to the newest object of its destination. */
#define IS_AT_HEAD(c) (LOG(c).object == cluster[c].head)
#define IS_AHEAD(c) ((cluster[c].history & LOG(c).object) != 0 || LOG(c).object == 0)
#define IS_CLAIMED(c) (LOG(c).follows != 0 && LOG(c).follows == cluster[c].head)

#ifdef APPEND_AFTER_SHORTER_LOG
#define IS_OWN_LOG(c) (LOG(c).generation == cluster[c].generation && LOG(c).sequence <= cluster[c].sequence)
#else
#define IS_OWN_LOG(c) (LOG(c).generation == cluster[c].generation && IS_AHEAD(c))
#endif

#if defined(APPEND_AFTER_EARLIER_GENERATION)
#define MAY_APPEND(c) (IS_OWN_LOG(c) || LOG(c).generation < cluster[c].generation)
#elif defined(APPEND_AFTER_ANY_ANCESTOR)
#define MAY_APPEND(c) IS_AHEAD(c)
#else
#define MAY_APPEND(c) (IS_OWN_LOG(c) || LOG(c).object == 0)
#endif

#define IS_LATER(c) (LOG(c).generation > cluster[c].generation || LOG(c).sequence > cluster[c].sequence)

/* The state's own marker is not a change. */
#define IS_CONTAINED(c) HAS_ALL(LOG(c).history, cluster[c].history & ~(cluster[c].head & markers))

/* A later generation has taken the log over after the head, which is the state's latest object. */
#define IS_REPLACED(c) ((LOG(c).claimed & cluster[c].head) != 0 && LOG(c).generation > cluster[c].generation && \
    cluster[c].history < 2 * cluster[c].head)

#if defined(YIELD_TO_ANY_LONGER_LOG)
#define IS_BEHIND(c) IS_LATER(c)
#elif defined(IGNORE_CHANGES_IN_SITES)
#define IS_BEHIND(c) ((LOG(c).history & cluster[c].head) != 0)
#else
#define IS_BEHIND(c) (cluster[c].head != 0 && IS_LATER(c) && (IS_CONTAINED(c) || IS_REPLACED(c)))
#endif

/* A node that has never written to a log cannot tell a rollback from a fork. */
#define MAY_BE_BEHIND(c) (cluster[c].head == 0 && LOG(c).generation >= cluster[c].generation)

#ifdef YIELD_TO_CLONE
#define YIELDS(c) true
#else
#define YIELDS(c) (LOG(c).generation > cluster[c].generation || !cluster[c].is_verified)
#endif

#ifdef MARKER_HALTS
#define MUST_HALT(c) (!MAY_APPEND(c) && IS_BEHIND(c) && YIELDS(c))
#else
#define MUST_HALT(c) (!MAY_APPEND(c) && !IS_CLAIMED(c) && IS_BEHIND(c) && YIELDS(c))
#endif

#define READS(c) (cluster[c].is_running && !cluster[c].is_cut_off)
/* A leader writes at least every 10 s, so 20 s of watching `d` show whether this holds. */
#define WRITES_TO(c, d) (READS(c) && cluster[c].is_verified && cluster[c].destination == (d) && MAY_APPEND(c))
#define IS_LIVE(d) (WRITES_TO(0, d) || WRITES_TO(1, d))

/* Scratch variables, which are not part of the searched state. */
hidden byte id;

/* Cluster `c` writes the next object, after a full backup if it needs one. */
inline append(c) {
    id = 1 << objects;
    objects++;
    cluster[c].sequence = (LOG(c).sequence > cluster[c].sequence -> LOG(c).sequence : cluster[c].sequence) + 1;
    cluster[c].history = cluster[c].history | id;
    cluster[c].head = id;
    LOG(c).object = id;
    LOG(c).sequence = cluster[c].sequence;
    LOG(c).generation = cluster[c].generation;
    LOG(c).history = cluster[c].history
}

inline write_segment(c) {
    append(c);
    LOG(c).follows = 0;
    LOG(c).restorable = cluster[c].history;
    LOG(c).stored = LOG(c).stored | CHANGES(cluster[c].history);
    acknowledged = acknowledged | id
}

proctype nodes(bit c) {
    do
#ifdef NO_WATCH_AFTER_MOVE
    :: d_step { READS(c) && !cluster[c].is_verified && MAY_APPEND(c) ->
#else
    :: d_step { READS(c) && !cluster[c].is_verified && MAY_APPEND(c) &&
            !(cluster[c].is_moved && IS_LIVE(cluster[c].destination)) ->
#endif
        cluster[c].is_verified = true;
        cluster[c].is_moved = false;
        /* A new leader writes at once. */
        if
        :: objects < OBJECTS ->
            log_taken_by_mistake = WRITES_TO(1 - c, cluster[c].destination) ||
                LOG(c).object != 0 && LOG(c).generation != cluster[c].generation;
            write_segment(c)
        :: else -> cluster[c].is_running = false; cluster[c].is_verified = false
        fi
    }
    :: d_step { READS(c) && cluster[c].is_verified && MAY_APPEND(c) && objects < OBJECTS -> write_segment(c) }

    /* The restore that wrote the marker has not been started for five minutes. */
    :: d_step { READS(c) && !MAY_APPEND(c) && IS_CLAIMED(c) && objects < OBJECTS ->
        cluster[c].is_verified = true;
        cluster[c].abandoned = cluster[c].abandoned & ~LOG(c).restorable;
        write_segment(c)
    }
    /* The other sites protect a change while the destination is failing. */
    :: d_step { c == PRODUCTION && cluster[c].is_running && cluster[c].is_verified && objects < OBJECTS &&
            (cluster[c].is_cut_off || !MAY_APPEND(c)) ->
        id = 1 << objects;
        objects++;
        cluster[c].history = cluster[c].history | id;
        acknowledged = acknowledged | id
    }
    /* Everything but the newest backup expires. */
    :: d_step { READS(c) && cluster[c].is_verified && IS_AT_HEAD(c) ->
#ifdef PRUNE_ABANDONED_HISTORY
        LOG(c).stored = CHANGES(LOG(c).restorable)
#else
        LOG(c).stored = CHANGES(LOG(c).restorable) | LOG(c).stored & cluster[c].abandoned
#endif
    }
    :: d_step { READS(c) && MUST_HALT(c) ->
        stopped_by_mistake = cluster[c].is_verified && (!LOG(c).is_taken_over || IS_CLAIMED(c));
        halted_with_only_copy = !HAS_ALL(LOG(c).history | LOG(c).stored, CHANGES(cluster[c].history));
        cluster[c].is_running = false;
        cluster[c].is_verified = false
    }
    :: d_step { READS(c) && !cluster[c].is_verified && !MAY_APPEND(c) && MAY_BE_BEHIND(c) ->
        cluster[c].is_running = false
    }
    od
}

/* §6: starts a generation from the state of cluster `c`, and writes its marker unless the destination is empty. */
inline open_generation(c) {
    cluster[c].generation =
        (LOG(c).generation > cluster[c].generation -> LOG(c).generation : cluster[c].generation) + 1;
    cluster[c].is_moved = false;
    if
    :: LOG(c).object != 0 ->
        cluster[c].abandoned = (HAS_ALL(cluster[c].history, CHANGES(LOG(c).restorable)) ->
            LOG(c).stored & ~LOG(c).restorable : LOG(c).stored);
        LOG(c).follows = (LOG(c).follows != 0 -> LOG(c).follows : LOG(c).object);
        LOG(c).claimed = LOG(c).claimed | LOG(c).follows;
        append(c);
        markers = markers | id
    :: else -> cluster[c].head = 0; cluster[c].sequence = 0
    fi
}

#ifdef TRUST_CLOCK
/* A fast clock makes any segment look old. */
#define MAY_CLAIM(d) true
#else
#define MAY_CLAIM(d) (force || !IS_LIVE(d))
#endif

inline intend(target) {
    log[target].is_taken_over = log[target].is_taken_over || log[target].object != 0 && (force || !IS_LIVE(target))
}

/* `backup restore --backup source` on a host whose destination is `d`. A lossy one drops the newest segment. */
inline restore(source, d) {
    intend(d);
    cluster[OTHER].destination = d;
    cluster[OTHER].generation = log[source].generation;
    cluster[OTHER].sequence = log[source].sequence;
    cluster[OTHER].history =
        (HAS_ALL(log[d].restorable, log[source].restorable) -> log[d].restorable : log[source].restorable);
    id = (log[source].follows != 0 -> log[source].follows : log[source].object);
    cluster[OTHER].history = (is_lossy -> log[source].restorable & ~id : cluster[OTHER].history);
    open_generation(OTHER)
}

#ifdef RECOVER_WITHOUT_COMPARISON
#define MAY_RECOVER(c) true
#else
#define MAY_RECOVER(c) (HAS_ALL(cluster[c].history, LOG(c).restorable) || \
    HAS_ALL(LOG(c).restorable, CHANGES(cluster[c].history)))
#endif

/* `cluster recover` keeps the node's state if it has the destination's, and otherwise replaces it. */
inline recover(c) {
    intend(cluster[c].destination);
    if
    :: HAS_ALL(cluster[c].history, LOG(c).restorable)
    :: else ->
        repair_lost_changes = !HAS_ALL(LOG(c).restorable, CHANGES(cluster[c].history));
        cluster[c].history = LOG(c).restorable
    fi;
    open_generation(c)
}

inline choose(flag) {
    if :: flag = false :: flag = true fi
}

inline choose_destination() {
    if :: d = 0 :: d = 1 :: d = 2 fi
}

inline choose_restore() {
#if defined(STAGING_FROM_COPY)
    source = 1;
    d = 1
#elif defined(RESTORE_BY_MISTAKE)
    source = 1;
    d = 0
#else
    choose(source);
    choose_destination();
    choose(force);
    choose(is_lossy)
#endif
}

inline choose_recovery() {
#if defined(STAGING_FROM_COPY) || defined(RESTORE_BY_MISTAKE)
    c = PRODUCTION
#else
    choose(c);
    choose(force)
#endif
}

/*
 * Does anything in any order. That includes the advice of every error: to stop the other cluster, to correct the
 * destination, to configure an empty one, to recover, and to pass --force. A refused command changes nothing.
 */
proctype operator() {
    bit c, source;
    bool force, is_lossy;
    byte d;
    do
    :: atomic { actions < ACTIONS ->
        actions++;
        if
        :: d_step { log[1].object == 0 ->
            log[1].object = log[0].object;
            log[1].sequence = log[0].sequence;
            log[1].generation = log[0].generation;
            log[1].history = log[0].history;
            log[1].follows = log[0].follows;
            log[1].claimed = log[0].claimed;
            log[1].restorable = log[0].restorable;
            log[1].stored = log[0].stored
        }
#if !defined(STAGING_FROM_COPY) && !defined(RESTORE_BY_MISTAKE)
        :: d_step { cluster[OTHER].generation == 0 ->
            cluster[OTHER].history = cluster[PRODUCTION].history;
            cluster[OTHER].head = cluster[PRODUCTION].head;
            cluster[OTHER].sequence = cluster[PRODUCTION].sequence;
            cluster[OTHER].generation = cluster[PRODUCTION].generation;
            cluster[OTHER].abandoned = cluster[PRODUCTION].abandoned;
            cluster[OTHER].destination = cluster[PRODUCTION].destination;
            cluster[OTHER].is_moved = true
        }
#endif
        :: cluster[OTHER].generation == 0 && objects < OBJECTS ->
            choose_restore();
            if
            :: d_step { log[source].object != 0 && MAY_CLAIM(d) -> restore(source, d) }
            :: else
            fi
        :: objects < OBJECTS ->
            choose_recovery();
            if
            :: d_step { cluster[c].generation != 0 && !cluster[c].is_running && MAY_CLAIM(cluster[c].destination) &&
                    MAY_RECOVER(c) ->
                recover(c)
            }
            :: else
            fi
        /* Starts or restarts a cluster with any destination. */
        :: choose(c);
            choose_destination();
            d_step {
#ifndef NO_WATCH_IN_NEW_DESTINATION
                cluster[c].is_moved = cluster[c].is_moved || cluster[c].destination != d;
#endif
                cluster[c].destination = d;
                cluster[c].is_running = cluster[c].generation != 0;
                cluster[c].is_verified = false
            }
        :: choose(c);
            d_step { cluster[c].is_running = false; cluster[c].is_verified = false }
        :: cluster[PRODUCTION].is_cut_off = !cluster[PRODUCTION].is_cut_off
        /* Production's disks are lost, at a time when its destination has everything. */
        :: d_step { HAS_ALL(log[0].stored, CHANGES(cluster[PRODUCTION].history)) ->
            cluster[PRODUCTION].generation = 0;
            cluster[PRODUCTION].history = 0;
            cluster[PRODUCTION].is_running = false;
            cluster[PRODUCTION].is_verified = false
        }
        fi;
        d_step { c = 0; d = 0; source = 0; force = false; is_lossy = false }
    }
    od
}

init {
    atomic {
        cluster[PRODUCTION].generation = 1;
        cluster[PRODUCTION].is_running = true;
        cluster[PRODUCTION].is_verified = true;
        write_segment(PRODUCTION);
        run nodes(PRODUCTION);
        run nodes(OTHER);
        run operator()
    };
    atomic { !INVARIANT -> assert(false) }
}
