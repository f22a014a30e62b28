/*
 * A model of docs/spec/continuous-backup.md. README.md lists its assumptions.
 *
 * SITES selects the layout. Each other name that is tested with #ifdef or #ifndef removes one rule of the design.
 */

#define CHANGES 2   /* Changes that callers request */
#define CUTS 2      /* Cuts, which are numbered from 1 */
#define MARKERS 2   /* Generation markers: the recovery can be interrupted once */
#define OBJECTS (CUTS + MARKERS)
#define MARKER 255  /* The cut ID of a generation marker */

#define OLD 0       /* The original cluster. Its voters are in the first site, unless there are three. */
#define NEW 1       /* The cluster that a restore or a promotion creates */

/*
 * The replicated state. A set of changes has one bit for each, and bits are assigned in the order of the log. Each
 * change stands for both a new key version and a revocation, because they wait for the same index.
 */
typedef Replica {
    byte changes;
    byte protected;
    byte cuts;          /* The set of all cuts in the log */
    byte head;          /* The head's sequence number */
    byte head_cut;
    byte head_changes;  /* The changes up to the head's cut */
    byte cut            /* The pending cut, or 0 */
}

mtype = { None, Outside, FirstSite, SiteLoss, Split, Rollback };

mtype destination;
mtype disaster = None;

Replica cluster[2];
Replica disk_copy;
bool has_disk_copy;

/* The second of two sites has two learners. They are interchangeable, so the operator always promotes the first. */
Replica learner;
byte other_learner_changes;

bool is_running[2];
bool is_checked[2];     /* The cluster has read the newest object since it started */
bool is_failing[2];     /* The leader has stopped waiting for the destination */
bool is_stored[2];      /* The leader knows that the pending cut is in the destination */
bool is_destination_lost, has_halted;

byte change_count, cut_count, marker_count;
byte cut_sequence[CUTS + 1], cut_changes[CUTS + 1];
byte sent;              /* The cuts whose write has been sent. It can arrive at any later time, repeatedly, or never. */

byte object[OBJECTS + 2];           /* The cut ID at each sequence number, or 0 */
byte newest;
byte backup_changes, backup_head;   /* The newest full backup */

/* What clients have received. They get it as early as the rules allow. */
byte output, acknowledged;
byte material[CHANGES + 1];         /* For each version number, the changes that produced output under it */

#define BIT(n) (1 << (n))
#define COUNT(set) (((set) & 1) + ((set) >> 1 & 1))
#define HAS_ALL(set, subset) (((subset) & ~(set)) == 0)

/* The invariants. A rolled-back cluster is exempt until it has read the destination (§5). */
#define CURRENT cluster[is_running[NEW]]
#define IS_SERVING (is_running[NEW] || is_running[OLD] && (is_checked[OLD] || disaster != Rollback))
#define USABLE (is_running[NEW] -> cluster[NEW].protected : cluster[OLD].changes)
#define OUTPUTS_DECRYPT (!IS_SERVING || HAS_ALL(USABLE, output))
#define REVOCATIONS_HOLD (!IS_SERVING || HAS_ALL(CURRENT.changes, acknowledged))
#define NO_FALSE_HALT (!has_halted || disaster == Rollback || marker_count > 0)
#define VERSIONS_UNIQUE (COUNT(material[1]) < 2 && COUNT(material[2]) < 2)
#ifndef INVARIANT
#define INVARIANT (OUTPUTS_DECRYPT && REVOCATIONS_HOLD && NO_FALSE_HALT && VERSIONS_UNIQUE)
#endif

/* Scratch variables, which are not part of the searched state. */
hidden byte i, set, by_sites, by_destination;

inline copy(to, from) {
    to.changes = from.changes; to.protected = from.protected; to.cuts = from.cuts; to.cut = from.cut;
    to.head = from.head; to.head_cut = from.head_cut; to.head_changes = from.head_changes
}

inline produce_output(usable) {
    for (i : 0 .. CHANGES - 1) {
        set = COUNT(usable & (BIT(i + 1) - 1));
        material[set] = material[set] | usable & BIT(i)
    }
    output = output | usable
}

inline create(sequence, id) {
    object[sequence] = id;
    newest = (sequence > newest -> sequence : newest)
}

/* §1: commits the protected index of cluster `c`, and releases what waits for it (§2). */
inline protect(c) {
#ifdef ONE_LEARNER_IS_ENOUGH
    by_sites = learner.changes | other_learner_changes;
#else
    by_sites = learner.changes & other_learner_changes;
#endif
    by_sites = (c == NEW || SITES == 1 -> 0 : (SITES == 2 -> by_sites : cluster[c].changes));
    by_destination = cluster[c].head_changes;
#ifndef ANY_DESTINATION_COUNTS
    if
    :: c == OLD && SITES == 2 && destination == FirstSite -> by_destination = by_destination & by_sites
    :: else
    fi;
#endif
#ifndef NO_WAIT_FOR_DESTINATION
    by_sites = (destination != None && !is_failing[c] -> 0 : by_sites);
#endif
#ifndef SITES_PROTECT_BEFORE_CHECK
    by_sites = (destination != None && !is_checked[c] -> 0 : by_sites);
#endif
    cluster[c].protected = cluster[c].protected | by_destination | by_sites;
    produce_output(cluster[c].protected);
    acknowledged = acknowledged | cluster[c].protected
}

/* §5: a node of cluster `c` compares the newest object with `state`. */
inline check_newest(c, state) {
    if
    :: newest < state.head || object[newest] == state.head_cut && newest == state.head ||
       state.cut != 0 && object[newest] == state.cut -> is_checked[c] = true
    :: else -> is_running[c] = false; has_halted = true
    fi
}

#define IS_REACHABLE (destination != None && !is_destination_lost)
#define MAY_WRITE (is_running[c] && IS_REACHABLE && is_checked[c])

/* The leaders of cluster `c`, one after another. */
proctype leader(bit c) {
    do
    :: d_step { is_running[c] && change_count < CHANGES ->
        cluster[c].changes = cluster[c].changes | BIT(change_count);
        change_count++;
#ifdef OUTPUT_BEFORE_PROTECTION
        produce_output(cluster[c].changes);
#endif
#ifdef ACKNOWLEDGE_BEFORE_PROTECTION
        acknowledged = acknowledged | cluster[c].changes;
#endif
    }
    :: d_step { is_running[c] -> protect(c) }

    /* §3, steps 1 and 2 */
    :: d_step { MAY_WRITE && cluster[c].cut == 0 && cut_count < CUTS ->
        cut_count++;
        cut_sequence[cut_count] = cluster[c].head + 1;
        cut_changes[cut_count] = cluster[c].changes;
        cluster[c].cut = cut_count;
        cluster[c].cuts = cluster[c].cuts | BIT(cut_count);
        sent = sent | BIT(cut_count)
    }
    /* The reply arrives. If it was lost or the leader changed, a retry finds the object and reads its cut ID. */
#ifdef ANY_OBJECT_IS_OURS
    :: d_step { MAY_WRITE && cluster[c].cut != 0 && object[cluster[c].head + 1] != 0 -> is_stored[c] = true }
#else
    :: d_step { MAY_WRITE && cluster[c].cut != 0 && object[cluster[c].head + 1] == cluster[c].cut ->
        is_stored[c] = true
    }
#endif
    /* Step 3 */
    :: d_step { is_running[c] && is_stored[c] ->
        cluster[c].head++;
        cluster[c].head_cut = cluster[c].cut;
        cluster[c].head_changes = cut_changes[cluster[c].cut];
        cluster[c].cut = 0;
        is_stored[c] = false;
        is_failing[c] = false;
        protect(c)
    }
    /* A write fails or takes too long. One site has no other way to protect an entry. */
    :: d_step { is_running[c] && c == OLD && SITES > 1 && destination != None && !has_disk_copy ->
        is_failing[c] = true
    }

    /* A leader change. The deposed leader's write stays in `sent`. */
    :: d_step { is_running[c] ->
        is_stored[c] = false;
        is_failing[c] = false;
#ifdef ABANDON_PENDING_CUT
        cluster[c].cut = 0;
#endif
    }

    /* A full backup, and the deletion of the segments that it makes unnecessary */
#ifdef BACKUP_BEFORE_CHECK
    :: d_step { is_running[c] && IS_REACHABLE ->
#else
    :: d_step { MAY_WRITE ->
#endif
        for (i : 1 .. cluster[c].head - 1) {
#ifdef DELETE_MARKERS
            object[i] = 0
#else
            object[i] = (object[i] == MARKER -> MARKER : 0)
#endif
        }
        backup_changes = cluster[c].changes;
        backup_head = cluster[c].head
    }

#ifdef NO_HEAD_CHECK
    :: d_step { is_running[c] -> is_checked[c] = true }
#else
    :: d_step { is_running[c] && IS_REACHABLE -> check_newest(c, cluster[c]) }
#endif
    od
}

/* The learners catch up at any time, so each can have any prefix of the log. A recovery stops the first. */
proctype follow() {
    do
    :: d_step { is_running[OLD] && disaster != Split -> copy(learner, cluster[OLD]) }
    :: d_step { is_running[OLD] -> other_learner_changes = cluster[OLD].changes }
#ifdef HALT_WITHOUT_QUORUM
    :: d_step { is_running[OLD] && disaster != Split && IS_REACHABLE -> check_newest(OLD, learner) }
#endif
    od
}

/* Delivers the write of one cut to the destination. */
proctype deliver(byte id) {
    do
#ifdef NO_IF_NONE_MATCH
    :: d_step { IS_REACHABLE && sent & BIT(id) -> create(cut_sequence[id], id) }
#else
    :: d_step { IS_REACHABLE && sent & BIT(id) && object[cut_sequence[id]] == 0 -> create(cut_sequence[id], id) }
#endif
    od
}

/* §6: sets the new cluster's changes from the destination, or from `node` if that has the newest segment's cut. */
inline choose_state(node, has_node) {
    set = 0;
    for (i : 1 .. newest) {
#ifdef COMPARE_WITH_MARKER
        set = (object[i] != 0 -> object[i] : set)
#else
        set = (object[i] != 0 && object[i] != MARKER -> object[i] : set)
#endif
    }
    if
    :: has_node && (set == 0 || set != MARKER && node.cuts & BIT(set)) ->
        cluster[NEW].changes = node.changes;
        cluster[NEW].protected = node.protected
    :: else ->
        /* Applies the entries whose index is above the backup's. */
        cluster[NEW].changes = backup_changes;
        for (i : backup_head + 1 .. newest) {
            set = (object[i] == MARKER -> 0 : cut_changes[object[i]]);
            by_sites = COUNT(backup_changes);
            do
            :: by_sites > 0 && set != 0 -> set = set & (set - 1); by_sites--
            :: else -> break
            od;
            cluster[NEW].changes = cluster[NEW].changes | set
        }
    fi
}

/* `cluster recover` on `node`, or `backup restore` without one. */
inline recover(node, has_node) {
    if
#ifdef PROMOTE_WITHOUT_DESTINATION
    :: has_node ->
#else
    :: destination == None || destination == FirstSite && disaster != Rollback ->
#endif
        cluster[NEW].changes = node.changes
    :: destination == Outside || disaster == Rollback ->
        do
        :: d_step { choose_state(node, has_node); cluster[NEW].head = newest + 1 };
#ifdef NO_MARKER
            break
#else
            if
            :: d_step { object[cluster[NEW].head] == 0 -> create(cluster[NEW].head, MARKER); marker_count++ };
                if
#ifdef NO_LIST_AFTER_MARKER
                :: break
#else
                :: newest == cluster[NEW].head -> break
                :: newest != cluster[NEW].head
#endif
                :: marker_count < MARKERS   /* The command is interrupted, and the operator runs it again. */
                fi
            :: else                         /* The old cluster was first. */
            fi
#endif
        od
    fi;
    atomic {
#ifndef RESTORE_KEEPS_PROTECTED_INDEX
        cluster[NEW].protected = cluster[NEW].changes;
#endif
        cluster[NEW].head_cut = MARKER;
        is_running[NEW] = true
    };
    /* Without a marker, the new cluster starts a log elsewhere, which the model leaves out. */
    if
    :: marker_count > 0 -> run leader(NEW)
    :: else
    fi
}

/* Causes one disaster at any moment, and does what the operator does about it. */
proctype operator() {
    if
    :: d_step { SITES == 3 -> disaster = SiteLoss; is_destination_lost = destination == FirstSite }
        /* The other two sites elect a leader. */
    :: d_step { SITES < 3 ->
            disaster = SiteLoss;
            is_destination_lost = destination == FirstSite;
            is_running[OLD] = false
        };
        recover(learner, SITES == 2)
    :: d_step { SITES < 3 -> disaster = Split };    /* The operator takes the first site for lost, but it still runs. */
        recover(learner, SITES == 2)
    :: d_step { destination != None && !is_failing[OLD] ->
            copy(disk_copy, cluster[OLD]);
            has_disk_copy = true
        };
        d_step {
            disaster = Rollback;
            copy(cluster[OLD], disk_copy);
            copy(learner, disk_copy);
            other_learner_changes = disk_copy.changes;
            is_checked[OLD] = false;
            is_stored[OLD] = false;
            sent = (disk_copy.cut == 0 -> 0 : BIT(disk_copy.cut));
            copy(disk_copy, cluster[NEW]);  /* Clears it, so that equal states are searched once. */
            has_disk_copy = false
        };
        has_halted;
        recover(cluster[OLD], true)
    fi
}

init {
    atomic {
        if
        :: destination = Outside
        :: SITES > 1 -> destination = FirstSite
        :: SITES > 1 -> destination = None
        fi;
        is_running[OLD] = true;
        run leader(OLD);
        run operator();
        run deliver(1);
        run deliver(2);
        if
        :: SITES == 2 -> run follow()
        :: else
        fi
    };
    atomic { !INVARIANT -> assert(false) }
}
