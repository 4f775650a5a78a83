// SPDX-License-Identifier: Apache-2.0

package steady

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/bench/load"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/wait"
)

// LifecycleSteps names the commands that [MeasureLifecycle] times.
var LifecycleSteps = []string{"apply", "plan", "status", "hosts", "rotation"}

// storedPerService is the number of certificates that a service has in storage from its fifth day
// on. It renews every 15 hours. A certificate is valid for 24 hours, is kept for 72 more, and then
// waits for a tidy that runs every 12 hours.
const storedPerService = 7

const (
	sizeFactor  = 10 // size of the large fleet ÷ size of the small fleet
	inspections = 3  // runs of each command that only reads
)

// A lifecycle takes one fleet from its first "omen apply" through a CA rotation.
type lifecycle struct {
	*fleet
	options    Options
	admin      *api.Client
	dir        string // holds fleet.toml
	hosts      []*host
	usages     map[string]usage // keyed by the names in LifecycleSteps
	serverMiB  float64
	storageMiB float64
}

// MeasureLifecycle runs the omen binary on a fleet of o.Hosts hosts, and on a tenth as many. It
// returns the metrics whose names begin with fleet_ and the number of hosts.
func MeasureLifecycle(ctx context.Context, o Options) (_ map[string]float64, err error) {
	small, err := startLifecycle(ctx, o, o.Hosts/sizeFactor)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, small.close()) }()
	large, err := startLifecycle(ctx, o, o.Hosts)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, large.close()) }()

	// The fleets take turns, because the machine's speed drifts during the run.
	for _, action := range lifecycleActions() {
		for _, l := range []*lifecycle{small, large} {
			if err := action(l, ctx); err != nil {
				return nil, fmt.Errorf("fleet of %d: %w", len(l.hosts), err)
			}
			if err := l.sampleServer(); err != nil {
				return nil, err
			}
			if err := l.sampleStorage(); err != nil {
				return nil, err
			}
		}
	}
	return compareLifecycles(small, large), nil
}

type action func(*lifecycle, context.Context) error

func lifecycleActions() []action {
	const unfinished = 10 // exit code of "omen ca replace"
	setUp := []action{
		(*lifecycle).writeFleetFile,
		timeOmen("apply", 0, "apply", "--yes"),
		(*lifecycle).storeExpired,
		(*lifecycle).renewAll,
	}
	// plan and status fail unless all is well. Without --expires, hosts would do less work for the
	// larger fleet.
	inspect := []action{
		timeOmen("plan", 0, "plan", "--strict"),
		timeOmen("status", 0, "status"),
		timeOmen("hosts", 0, "hosts", "--expires"),
	}
	rotateCA := []action{
		timeOmen("rotation", unfinished, "ca", "replace", "--yes"),
		(*lifecycle).checkInAll,
		timeOmen("rotation", unfinished, "ca", "replace", "--yes"),
		(*lifecycle).replaceAll,
		timeOmen("rotation", 0, "ca", "replace", "--yes"),
	}
	return slices.Concat(setUp, slices.Repeat(inspect, inspections), rotateCA)
}

func timeOmen(step string, wantCode int, args ...string) action {
	return func(l *lifecycle, ctx context.Context) error { return l.runOmen(ctx, step, wantCode, args...) }
}

func compareLifecycles(small, large *lifecycle) map[string]float64 {
	prefix := fmt.Sprintf("fleet_%d_", len(large.hosts))
	metrics := map[string]float64{
		prefix + "size":                 float64(len(large.hosts)),
		prefix + "server_mib":           large.serverMiB,
		prefix + "server_memory_growth": large.serverMiB / small.serverMiB / sizeFactor,
		prefix + "storage_mib":          large.storageMiB,
	}
	for step, used := range large.usages {
		metrics[prefix+step+"_seconds"] = used.seconds / float64(repetitions(step))
		metrics[prefix+step+"_mib"] = used.mib
		metrics[prefix+step+"_time_growth"] = used.seconds / small.usages[step].seconds / sizeFactor
		metrics[prefix+step+"_memory_growth"] = used.mib / small.usages[step].mib / sizeFactor
	}
	return metrics
}

// repetitions returns how often a fleet goes through the whole step.
func repetitions(step string) int {
	if step == "apply" || step == "rotation" {
		return 1
	}
	return inspections
}

func startLifecycle(ctx context.Context, o Options, size int) (_ *lifecycle, err error) {
	f, err := startFleet(ctx, o)
	if err != nil {
		return nil, err
	}
	l := &lifecycle{fleet: f, options: o, hosts: make([]*host, size), usages: map[string]usage{}}
	defer func() {
		if err != nil {
			err = errors.Join(err, l.close())
		}
	}()
	if l.admin, err = f.node.AdminClient(); err != nil {
		return nil, err
	}
	if l.dir, err = os.MkdirTemp("", "omen-fleet-"); err != nil {
		return nil, err
	}
	return l, nil
}

func (l *lifecycle) close() error {
	_ = os.RemoveAll(l.dir) // a leftover temporary directory does not affect the results
	return l.cluster.Close()
}

// writeFleetFile sets up OpenBao, and writes a fleet.toml with two services for each host.
func (l *lifecycle) writeFleetFile(ctx context.Context) error {
	vendor, err := attacker.NewVendor(attacker.P256)
	if err != nil {
		return err
	}
	joined := report.Report{Version: l.options.Version, CreatesLoginKey: true}
	err = load.AsOperator(l.node, l.cluster.CAFile, func() (err error) {
		joined.Document, joined.Roots, err = l.apply(ctx, vendor, nil)
		return err
	})
	if err != nil {
		return err
	}
	for i := range l.hosts {
		if l.hosts[i], err = l.newHost(ctx, fmt.Sprintf("host-%05d", i), vendor); err != nil {
			return err
		}
		l.hosts[i].profiles = []string{"nginx", "postgresql"}
		l.hosts[i].report = joined
	}
	text, err := l.fleetFile(l.hosts)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(l.dir, "fleet.toml"), text, 0o644)
}

// storeExpired fills the storage with the certificates of earlier renewals.
func (l *lifecycle) storeExpired(ctx context.Context) error {
	return l.forAllHosts(ctx, "storing earlier certificates", func(ctx context.Context, h *host) error {
		for _, profile := range slices.Repeat(h.profiles, storedPerService-1) {
			request := h.request(profile)
			fields := map[string]any{"ttl": "1s", "csr": string(request.csr)}
			if _, err := l.admin.Logical().WriteWithContext(ctx, request.mount+"/sign/"+h.pkiRole(profile), fields); err != nil {
				return err
			}
		}
		return nil
	})
}

func (l *lifecycle) renewAll(ctx context.Context) error {
	// A host is healthy only if it was seen after the login settings were written.
	if err := wait.NextSecond(ctx); err != nil {
		return err
	}
	return l.forAllHosts(ctx, "renewing", func(ctx context.Context, h *host) error { return h.renew(ctx) })
}

func (l *lifecycle) checkInAll(ctx context.Context) error {
	return l.forAllHosts(ctx, "checking in", func(ctx context.Context, h *host) error { return h.checkIn(ctx) })
}

func (l *lifecycle) replaceAll(ctx context.Context) error {
	return l.forAllHosts(ctx, "replacing certificates", l.replaceCertificates)
}

// replaceCertificates renews a host, and revokes its old certificates instead of waiting a day for
// them to expire.
func (l *lifecycle) replaceCertificates(ctx context.Context, h *host) error {
	old := h.report.Certificates
	if err := h.renew(ctx); err != nil {
		return err
	}
	for _, c := range old {
		if _, err := l.admin.Logical().WriteWithContext(ctx, pkiMount+"/revoke", map[string]any{"serial_number": c.Serial}); err != nil {
			return err
		}
	}
	return nil
}

func (l *lifecycle) forAllHosts(ctx context.Context, activity string, run func(context.Context, *host) error) error {
	start := time.Now()
	err := forEach(ctx, l.hosts, func(ctx context.Context, _ int, h *host) error { return run(ctx, h) })
	l.options.Logf("fleet of %d: %s took %.0f s", len(l.hosts), activity, time.Since(start).Seconds())
	return err
}

// sampleServer raises l.serverMiB to the private memory of OpenBao and the plugin.
func (l *lifecycle) sampleServer() error {
	server, err := l.node.ServerProcess()
	if err != nil {
		return err
	}
	plugins, err := l.node.PluginProcesses()
	if err != nil {
		return err
	}
	var sum float64
	for _, process := range append(plugins, server) {
		mib, err := statusMiB(process.PID, "RssAnon")
		if err != nil {
			return err
		}
		sum += mib
	}
	l.serverMiB = max(l.serverMiB, sum)
	return nil
}

// sampleStorage raises l.storageMiB to the disk space of the node's Raft directory. It counts allocated blocks,
// because the databases are sparse files.
func (l *lifecycle) sampleStorage() error {
	const blockSize = 512 // the unit of st_blocks
	var blocks int64
	err := filepath.WalkDir(l.node.StorageDir(), func(path string, _ fs.DirEntry, err error) error {
		var stat syscall.Stat_t
		if err == nil {
			err = syscall.Lstat(path, &stat)
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil // Raft has just removed a snapshot
		}
		blocks += stat.Blocks
		return err
	})
	l.storageMiB = max(l.storageMiB, float64(blocks*blockSize)/(1<<20))
	return err
}
