// SPDX-License-Identifier: Apache-2.0

package logins

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"funlab.casa/omen/bench/load"
	"funlab.casa/omen/internal/shared/report"
)

// reportConnections is the number of connections over which reports are sent.
const reportConnections = 64

// MeasureWithReports compares the tpm method with the null plugin while count hosts send their
// reports.
func MeasureWithReports(ctx context.Context, o Options, count int) (metrics map[string]float64, err error) {
	s, err := startServer(ctx, 1, o)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	_, methods, err := s.tpmAndNullMethods(ctx)
	if err != nil {
		return nil, err
	}
	for from := 0; from < count; from += importBatchSize {
		if err := s.importHosts(ctx, from, min(from+importBatchSize, count)); err != nil {
			return nil, err
		}
	}
	metrics = map[string]float64{}
	for _, clients := range []int{1, Concurrency} {
		start := time.Now()
		group, ctx := errgroup.WithContext(ctx)
		group.Go(func() error { return o.compare(ctx, "reports", clients, methods, metrics) })
		group.Go(func() error {
			defer func() { o.Logf("reports c%d: %d were stored in %.0f s", clients, count, time.Since(start).Seconds()) }()
			return s.sendReports(ctx, count, 2*time.Duration(o.Rounds)*o.Slice+o.Slice/2)
		})
		if err := group.Wait(); err != nil {
			return nil, err
		}
	}
	return metrics, nil
}

// sendReports sends one report for each imported host, spread evenly over duration.
func (s *server) sendReports(ctx context.Context, count int, duration time.Duration) error {
	admin, err := s.leader.AdminClient()
	if err != nil {
		return err
	}
	var next atomic.Int64
	group, ctx := errgroup.WithContext(ctx)
	start := time.Now()
	for range reportConnections {
		group.Go(func() error {
			client := load.NewClient(s.leader.Address, s.roots, nil)
			defer client.Close()
			for i := next.Add(1) - 1; i < int64(count); i = next.Add(1) - 1 {
				due := start.Add(duration * time.Duration(i) / time.Duration(count))
				if err := sleep(ctx, time.Until(due)); err != nil {
					return err
				}
				path := report.Path("auth/tpm", fmt.Sprintf("host-%06d", i))
				if err := client.WriteWithToken(ctx, admin.Token(), path, newReport(strings.Repeat("d", 64), "01"), nil); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return group.Wait()
}

func newReport(document, serial string) report.Report {
	return report.Report{
		Version: "v0.2.0", Document: document, Roots: []string{strings.Repeat("e", 64)},
		Certificates: []report.Certificate{{Name: "nginx", Serial: serial, State: report.Served}},
	}
}
