// SPDX-License-Identifier: Apache-2.0

package load

import (
	"context"
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// A Method is a login method whose throughput is measured.
type Method struct {
	Name string
	// Login performs one complete login as client i, including the challenge if the method has one.
	// It is called concurrently for different clients.
	Login func(ctx context.Context, i int) error
}

// Rate runs the given number of clients concurrently for one time slice, and returns their logins
// per second. Logins that start within the slice run to completion, and the elapsed time includes
// them.
func Rate(ctx context.Context, m Method, clients int, slice time.Duration) (perSecond float64, err error) {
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

// Plan configures a comparison of login methods.
type Plan struct {
	Clients int
	Rounds  int // number of time slices for each method
	Slice   time.Duration
}

// Compare measures the methods in alternating time slices. It returns each method's rates, one per
// round, keyed by method name. Rates with the same index were measured back to back.
func (p Plan) Compare(ctx context.Context, methods []Method) (map[string][]float64, error) {
	// Warm up caches and connections.
	for _, m := range methods {
		if _, err := Rate(ctx, m, p.Clients, p.Slice/4); err != nil {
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
			rate, err := Rate(ctx, m, p.Clients, p.Slice)
			if err != nil {
				return nil, err
			}
			rates[m.Name] = append(rates[m.Name], rate)
		}
	}
	return rates, nil
}

// MedianRatio returns the median of a[i]/b[i].
func MedianRatio(a, b []float64) float64 { return Median(sortedRatios(a, b)) }

// DescribeRatio formats [MedianRatio] with its 95 % confidence interval, which tells noise from a missed
// target. The number of ratios below the true median is binomial, so its standard deviation is √n/2.
func DescribeRatio(a, b []float64) string {
	ratios := sortedRatios(a, b)
	n := len(ratios)
	low := max(0, int((float64(n)-1.96*math.Sqrt(float64(n))-1)/2))
	return fmt.Sprintf("%.3f, 95 %% interval %.3f to %.3f, of %d pairs", Median(ratios), ratios[low], ratios[n-1-low], n)
}

func sortedRatios(a, b []float64) []float64 {
	ratios := make([]float64, len(a))
	for i := range a {
		ratios[i] = a[i] / b[i]
	}
	slices.Sort(ratios)
	return ratios
}

// Median returns the median of values. For an even count, it returns the upper middle value.
func Median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	return sorted[len(sorted)/2]
}
