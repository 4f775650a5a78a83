// SPDX-License-Identifier: Apache-2.0

package load

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// A Subject is a way to log in.
type Subject struct {
	Name string
	// Login logs caller number i in, once: challenge and login where the method
	// has both. Different callers run at the same time.
	Login func(ctx context.Context, i int) error
}

// Rate is how many logins a second so many callers get in a slice of time. A
// login counts if it began within the slice; the time is that of all of them.
func Rate(ctx context.Context, m Subject, clients int, slice time.Duration) (perSecond float64, err error) {
	group, ctx := errgroup.WithContext(ctx)
	var count atomic.Int64
	start := time.Now()
	for i := range clients {
		group.Go(func() error {
			for time.Since(start) < slice {
				if err := m.Login(ctx, i); err != nil {
					return fmt.Errorf("%s: %w", m.Name, err)
				}
				count.Add(1)
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return 0, err
	}
	return float64(count.Load()) / time.Since(start).Seconds(), nil
}

// Plan says how subjects are compared.
type Plan struct {
	Callers int
	Rounds  int // of slices, one for each subject
	Slice   time.Duration
}

// Compare has the subjects take turns and returns, by name, the rate of each
// slice: entry i of each list is of round i, whose slices lie side by side.
func (p Plan) Compare(ctx context.Context, methods []Subject) (map[string][]float64, error) {
	for _, m := range methods { // caches and connections
		if _, err := Rate(ctx, m, p.Callers, p.Slice/4); err != nil {
			return nil, err
		}
	}
	rates := map[string][]float64{}
	for round := range p.Rounds {
		order := slices.Clone(methods)
		if round%2 == 1 {
			slices.Reverse(order)
		}
		for _, m := range order {
			rate, err := Rate(ctx, m, p.Callers, p.Slice)
			if err != nil {
				return nil, err
			}
			rates[m.Name] = append(rates[m.Name], rate)
		}
	}
	return rates, nil
}

// Ratio is the median over rounds of a's rate ÷ b's.
func Ratio(a, b []float64) float64 {
	ratios := make([]float64, len(a))
	for i := range a {
		ratios[i] = a[i] / b[i]
	}
	return Median(ratios)
}

// Median is the middle value.
func Median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	return sorted[len(sorted)/2]
}
