// Compares both values of `deferred_audit_sync` with Vault without an audit device, on this disk and on a slower one.

package main

import (
	"fmt"
	"strings"
	"time"
)

// slowSyncDelay is added to each sync, to imitate a cloud disk.
const slowSyncDelay = 2 * time.Millisecond

// diskResult is one load on one disk.
type diskResult struct {
	callers                 int
	syncDelay               time.Duration
	synced, deferred, vault turns
}

// auditSyncServer is a Chancery node that changes `deferred_audit_sync` before each turn.
type auditSyncServer struct {
	*chanceryServer
	work    *workspace
	setting string
}

func (s auditSyncServer) workload(c benchmarkCase) (workload, error) {
	_, err := s.work.run(s.program, "security", "settings", "--deferred-audit-sync", s.setting, "--credentials", "admin")
	if err != nil {
		return workload{}, err
	}
	return s.chanceryServer.workload(c)
}

// runDiskCase returns the results with one caller and with 16, first without a delay and then with slowSyncDelay.
func runDiskCase(parent *workspace, descriptors string) ([]diskResult, error) {
	var all []diskResult
	for _, delay := range []time.Duration{0, slowSyncDelay} {
		results, err := runOnDisk(parent, descriptors, delay)
		if err != nil {
			return nil, err
		}
		all = append(all, results...)
	}
	return all, nil
}

func runOnDisk(parent *workspace, descriptors string, syncDelay time.Duration) ([]diskResult, error) {
	work, err := newWorkspace(parent.ctx, parent.dir)
	if err != nil {
		return nil, err
	}
	defer work.close()
	work.syncDelay = syncDelay
	chancery, err := startChancery(work, *chanceryPath, descriptors)
	if err != nil {
		return nil, err
	}
	vault, err := startVault(work, *vaultPath, false)
	if err != nil {
		return nil, err
	}
	servers := []server{auditSyncServer{chancery, work, "off"}, auditSyncServer{chancery, work, "on"}, vault}
	var results []diskResult
	for _, callers := range []int{1, 16} {
		measured, err := runCase(work.ctx, benchmarkCase{operation: encrypt, callers: callers}, servers)
		if err != nil {
			return nil, err
		}
		if measured[0].rate()*syncDelay.Seconds() > float64(callers) {
			return nil, fmt.Errorf("the syncs were not delayed: %.0f calls a second waited for one", measured[0].rate())
		}
		results = append(results, diskResult{callers, syncDelay, measured[0], measured[1], measured[2]})
	}
	return results, nil
}

// compareDisks returns the summary's lines for one caller on the slow disk.
func compareDisks(results []diskResult) []comparison {
	for _, r := range results {
		if r.callers == 1 && r.syncDelay > 0 {
			compare := func(name string, ours turns) comparison {
				return comparison{name: name, chancery: thousands(ours.rate()) + "/s",
					peer: thousands(r.vault.rate()) + "/s", ratio: ours.rate() / r.vault.rate()}
			}
			synced := compare("One call on a slow disk, against unaudited Vault", r.synced)
			deferred := compare("The same with deferred audit sync", r.deferred)
			deferred.target, deferred.meetsTarget = formatTarget(1), deferred.ratio > 1
			return []comparison{synced, deferred}
		}
	}
	return nil
}

func writeDiskDetails(text *strings.Builder, results []diskResult) {
	if results == nil {
		return
	}
	text.WriteString("\n| Encrypt | Added to each sync | Chancery, calls/s (p99, ms) | With deferred audit sync " +
		"| Vault, no audit |\n|---|--:|--:|--:|--:|\n")
	cell := func(t turns) string {
		return fmt.Sprintf("%s (%.1f)", thousands(t.rate()), t.median(func(t turn) float64 { return t.p99 })*1e3)
	}
	for _, r := range results {
		fmt.Fprintf(text, "| %d at a time | %s | %s | %s | %s |\n",
			r.callers, milliseconds(r.syncDelay), cell(r.synced), cell(r.deferred), cell(r.vault))
	}
}
