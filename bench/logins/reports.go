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

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/bench/load"
)

// reporters is how many connections reports come by.
const reporters = 64

// Reports compares logins with those of the null plugin while the reports of so many hosts arrive.
func Reports(ctx context.Context, o Options, count int) (figures map[string]float64, err error) {
	s, err := start(ctx, 1, o)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	_, subjects, err := s.pair(ctx)
	for from := 0; from < count && err == nil; from += importPart {
		err = s.list(ctx, from, min(from+importPart, count))
	}
	figures = map[string]float64{}
	for _, callers := range []int{1, Many} {
		if err != nil {
			return nil, err
		}
		began := time.Now()
		group, ctx := errgroup.WithContext(ctx)
		group.Go(func() error { return o.compare(ctx, "reports", callers, subjects, figures) })
		group.Go(func() error {
			defer func() { o.Report("reports c%d: %d were stored in %.0f s", callers, count, time.Since(began).Seconds()) }()
			return s.report(ctx, count, 2*time.Duration(o.Rounds)*o.Slice+o.Slice/2)
		})
		err = group.Wait()
	}
	return figures, err
}

// report sends one report for each imported host, evenly over a time.
func (s *server) report(ctx context.Context, count int, over time.Duration) error {
	admin, err := s.leader.Admin()
	if err != nil {
		return err
	}
	var next atomic.Int64
	group, ctx := errgroup.WithContext(ctx)
	began := time.Now()
	for range reporters {
		group.Go(func() (err error) {
			caller := load.NewCaller(s.leader.Address, s.roots, nil)
			defer caller.Close()
			for i := next.Add(1) - 1; i < int64(count) && err == nil; i = next.Add(1) - 1 {
				if err = pause(ctx, time.Until(began.Add(over*time.Duration(i)/time.Duration(count)))); err == nil {
					err = caller.WriteAs(ctx, admin.Token(), report.Path("auth/tpm", fmt.Sprintf("host-%06d", i)), reportOf(strings.Repeat("d", 64), "01"), nil)
				}
			}
			return err
		})
	}
	return group.Wait()
}

func reportOf(document, serial string) report.Report {
	return report.Report{
		Version: "v0.2.0", Document: document, Roots: []string{strings.Repeat("e", 64)},
		Certificates: []report.Certificate{{Name: "nginx", Serial: serial, State: report.Served}},
	}
}
