// Counts the cost of unsealing a node whose keys are all in a snapshot.

package main

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"time"
)

const (
	snapshotCaseName = "Unseal from a snapshot, for each key"
	// snapshotKeys is large enough that the keys, and not the rest of unsealing, are most of the count.
	snapshotKeys, snapshotCallers = 10_000, 16
)

// countSnapshotLoad returns the cost of unsealing, divided by the number of keys. Each key has one version, one
// idempotency record and one audit record. The node is a new one, so that the other cases do not change the count.
func countSnapshotLoad(parent *workspace, descriptorsPath string) (cost, error) {
	work, err := newWorkspace(parent.ctx, parent.path(".."))
	if err != nil {
		return cost{}, err
	}
	defer work.close()
	work.serverPrefix = callgrind
	s, err := startChancery(work, *chanceryPath, descriptorsPath)
	if err != nil {
		return cost{}, err
	}
	seal := func(command string) (string, error) {
		return work.run(s.program, strings.Fields("seal "+command)...)
	}
	connections := slices.Repeat([]connection{s.control}, snapshotCallers)
	load := s.withRequestIDs(s.createKeys())
	if _, err := drive(connections, load, 24*time.Hour, snapshotKeys/snapshotCallers); err != nil {
		return cost{}, err
	}
	// A rotation of the root key replaces the log with a snapshot, so hardly any entry is left to replay.
	if _, err := seal("rotate-root-key --credentials admin --wait 5m --timeout 5m"); err != nil {
		return cost{}, err
	}
	var costs []cost
	for range *rounds {
		if _, err := seal("seal --socket chancery/admin.sock"); err != nil {
			return cost{}, err
		}
		// The node closes its files after it has responded.
		err := work.retry(func() error {
			status, err := seal("status --socket chancery/admin.sock")
			if err == nil && strings.Contains(status, "unsealed") {
				return errors.New("the node is still unsealed")
			}
			return err
		})
		if err != nil {
			return cost{}, err
		}
		if err := s.node.control(work, "instrumentation", "on"); err != nil {
			return cost{}, err
		}
		total, _, err := s.node.profile(work, "unseal", func() error {
			// The first attempt can fail on a busy machine.
			return work.retry(func() error {
				_, err := seal("unseal --socket chancery/admin.sock")
				return err
			})
		})
		if err != nil {
			return cost{}, err
		}
		costs = append(costs, cost{total.instructions / snapshotKeys, total.allocations / snapshotKeys})
	}
	slices.SortFunc(costs, func(a, b cost) int { return cmp.Compare(a.instructions, b.instructions) })
	return costs[len(costs)/2], nil
}
