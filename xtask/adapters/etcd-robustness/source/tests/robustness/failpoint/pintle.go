package failpoint

import (
	"context"
	"fmt"
	"math/rand"
	"testing"
	"time"

	"go.uber.org/zap"

	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// Inject kills the member in place of a panic. A triggering request is answered first, so that the history is certain
// of it; the work that a compaction leaves for later is still interrupted.
func (f goPanicFailpoint) Inject(ctx context.Context, t *testing.T, lg *zap.Logger, clus *e2e.EtcdProcessCluster, began time.Time, ids identity.Provider) (reports []report.ClientReport, err error) {
	member := f.pickMember(t, clus)
	// A trigger gives up after a second, which may be too soon for the revision that it needs.
	for f.trigger != nil && member.IsRunning() {
		attempt, err := f.trigger.Trigger(ctx, t, member, clus, began, ids)
		reports = append(reports, attempt...)
		if err == nil {
			break
		}
		if ctx.Err() != nil {
			return reports, err
		}
	}
	if !member.IsRunning() {
		return reports, fmt.Errorf("the member %s has ended before it was killed", member.Config().Name)
	}
	_, err = KillFailpoint.Inject(ctx, t, lg, &e2e.EtcdProcessCluster{Procs: []e2e.EtcdProcess{member}}, began, ids)
	return reports, err
}

// connectionError excuses no lost connection of a trigger, because no failpoint makes the member panic.
func connectionError(error) bool { return false }

// Inject stops the whole member for as long as the failpoint would sleep.
func (f gofailSleepAndDeactivate) Inject(_ context.Context, _ *testing.T, _ *zap.Logger, clus *e2e.EtcdProcessCluster, _ time.Time, _ identity.Provider) ([]report.ClientReport, error) {
	member := clus.Procs[rand.Intn(len(clus.Procs))]
	if err := member.Pause(); err != nil {
		return nil, err
	}
	time.Sleep(f.time)
	return nil, member.Resume()
}
