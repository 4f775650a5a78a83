// SPDX-License-Identifier: Apache-2.0

package logins

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/bench/load"
)

// FleetSizes lists the numbers of hosts for [MeasureScale].
var FleetSizes = []int{1000, 10_000, 100_000}

// importBatchSize is the number of hosts in one import request.
const importBatchSize = 1000

// MeasureScale grows one mount on a single node to each of the given sizes, and measures latency,
// memory and storage at each size. The metrics are named scale_<hosts>_<suffix>.
func MeasureScale(ctx context.Context, o Options, sizes []int) (metrics map[string]float64, err error) {
	s, err := startServer(ctx, 1, o)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	hosts, err := newFleet(1)
	if err != nil {
		return nil, err
	}
	host, err := s.tpmMethod(ctx, hosts)
	if err != nil {
		return nil, err
	}
	metrics = map[string]float64{}
	importedCount := 0
	var importTime time.Duration
	for _, size := range sizes {
		record := func(suffix string, value float64) {
			metrics[fmt.Sprintf("scale_%d_%s", size, suffix)] = value
			o.Logf("%d hosts: %s %.3g", size, suffix, value)
		}
		elapsed, slowestLogin, err := s.importDuringLogins(ctx, host, importedCount, size)
		if err != nil {
			return nil, fmt.Errorf("import up to %d hosts: %w", size, err)
		}
		importTime += elapsed
		importedCount = size
		record("import_seconds", importTime.Seconds())
		record("import_login_ms", milliseconds(slowestLogin))
		if err := s.measureMount(ctx, host, record); err != nil {
			return nil, fmt.Errorf("%d hosts: %w", size, err)
		}
	}
	return metrics, nil
}

func milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

// importDuringLogins imports the hosts numbered [from, to) while an enrolled host logs in
// continuously. It returns the duration of the import and of the slowest login.
func (s *server) importDuringLogins(ctx context.Context, host load.Method, from, to int) (elapsed, slowestLogin time.Duration, err error) {
	loginCtx, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	var loginErr error
	wg.Go(func() {
		for loginCtx.Err() == nil && loginErr == nil {
			start := time.Now()
			loginErr = host.Login(ctx, 0)
			slowestLogin = max(slowestLogin, time.Since(start))
		}
	})
	start := time.Now()
	for ; from < to && err == nil; from += importBatchSize {
		err = s.importHosts(ctx, from, min(from+importBatchSize, to))
	}
	elapsed = time.Since(start)
	stop()
	wg.Wait()
	return elapsed, slowestLogin, errors.Join(err, loginErr)
}

func (s *server) importHosts(ctx context.Context, from, to int) error {
	entries := make([]map[string]any, 0, to-from)
	for i := from; i < to; i++ {
		id := fmt.Sprintf("sha256-%x", sha256.Sum256(fmt.Appendf(nil, "TPM %d", i)))
		entries = append(entries, map[string]any{"name": fmt.Sprintf("host-%06d", i), "tpm_ids": []string{id}, "roles": []string{role}})
	}
	data, err := json.Marshal(entries)
	if err != nil {
		return err
	}
	return s.write(ctx, "auth/tpm/inventory", map[string]any{"hosts": string(data)})
}

// measureMount measures listing, login latency, sizes and restart time with the hosts imported so
// far.
func (s *server) measureMount(ctx context.Context, host load.Method, record func(string, float64)) error {
	admin, err := s.leader.AdminClient()
	if err != nil {
		return err
	}
	for name, fn := range map[string]func() error{
		"list_seconds":     func() error { _, err := admin.Logical().ListWithContext(ctx, "auth/tpm/host"); return err },
		"detailed_seconds": func() error { return readDetailedList(ctx, admin) },
	} {
		start := time.Now()
		if err := fn(); err != nil {
			return err
		}
		record(name, time.Since(start).Seconds())
	}
	var times []float64
	for range 101 {
		start := time.Now()
		if err := host.Login(ctx, 0); err != nil {
			return err
		}
		times = append(times, milliseconds(time.Since(start)))
	}
	record("login_ms", load.Median(times))
	if err := s.measureSizes(ctx, admin, record); err != nil {
		return err
	}
	start := time.Now()
	if err := s.leader.Stop(); err != nil {
		return err
	}
	if err := s.leader.Start(ctx); err != nil {
		return err
	}
	// Logins fail until the node is the leader again and has started the plugin.
	for host.Login(ctx, 0) != nil {
		if err := sleep(ctx, 50*time.Millisecond); err != nil {
			return err
		}
	}
	record("restart_seconds", time.Since(start).Seconds())
	return nil
}

// readDetailedList reads all pages of the detailed host list.
func readDetailedList(ctx context.Context, admin *api.Client) error {
	for after := ""; ; {
		page, err := admin.Logical().ReadWithDataWithContext(ctx, "auth/tpm/hosts/detailed", map[string][]string{"list": {"true"}, "after": {after}})
		if err != nil || page == nil {
			return err
		}
		names, _ := page.Data["keys"].([]any)
		if len(names) == 0 {
			return nil
		}
		after, _ = names[len(names)-1].(string)
	}
}

// measureSizes records the size of the plugin's memory, the storage and a raft snapshot, in MiB.
func (s *server) measureSizes(ctx context.Context, admin *api.Client, record func(string, float64)) error {
	plugins, err := s.leader.PluginProcesses()
	if err != nil {
		return err
	}
	var maxRSS uint64
	for _, p := range plugins {
		rss, err := p.RSS()
		if err != nil {
			return err
		}
		maxRSS = max(maxRSS, rss)
	}
	record("plugin_mib", mebibytes(maxRSS))
	var storageBytes uint64
	err = filepath.WalkDir(filepath.Dir(s.leader.AuditFile()), func(_ string, entry fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(entry.Name(), ".db") {
			return err
		}
		info, err := entry.Info()
		if err == nil {
			storageBytes += uint64(info.Size())
		}
		return err
	})
	if err != nil {
		return err
	}
	record("storage_mib", mebibytes(storageBytes))
	var snapshot countingWriter
	err = admin.Sys().RaftSnapshotWithContext(ctx, &snapshot)
	record("snapshot_mib", mebibytes(uint64(snapshot)))
	return err
}

func mebibytes(n uint64) float64 { return float64(n) / (1 << 20) }

// countingWriter counts the bytes written to it and discards them.
type countingWriter uint64

func (c *countingWriter) Write(b []byte) (int, error) {
	*c += countingWriter(len(b))
	return len(b), nil
}
