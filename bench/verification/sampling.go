// SPDX-License-Identifier: Apache-2.0

package verification

import (
	"runtime"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// sampleDuration is the CPU time of one sample. It is short, so that other load on the machine
// affects both samples of a pair equally.
const sampleDuration = 40 * time.Millisecond

// cpuTime returns the CPU time that this process has used.
func cpuTime() time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &t); err != nil {
		return 0
	}
	return time.Duration(t.Nano())
}

// cpuTimePerRun calls work repeatedly for about sampleDuration, and returns the mean CPU time of
// one call.
func cpuTimePerRun(work func() error) (time.Duration, error) {
	runs := 0
	start := cpuTime()
	for {
		if err := work(); err != nil {
			return 0, err
		}
		runs++
		if elapsed := cpuTime() - start; elapsed >= sampleDuration {
			return elapsed / time.Duration(runs), nil
		}
	}
}

// medianCostRatio returns the median ratio of the CPU time of subject to that of baseline. It
// alternates which of the two runs first.
func medianCostRatio(pairs int, subject, baseline func() error) (float64, error) {
	runtime.GC()
	ratios := make([]float64, pairs)
	for i := range ratios {
		first, second := subject, baseline
		if i%2 == 1 {
			first, second = baseline, subject
		}
		a, err := cpuTimePerRun(first)
		if err != nil {
			return 0, err
		}
		b, err := cpuTimePerRun(second)
		if err != nil {
			return 0, err
		}
		if i%2 == 1 {
			a, b = b, a
		}
		ratios[i] = a.Seconds() / b.Seconds()
	}
	slices.Sort(ratios)
	return ratios[pairs/2], nil
}

// bytesPerRun returns the mean number of bytes that one call of work allocates.
func bytesPerRun(work func() error) (float64, error) {
	const runs = 200
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range runs {
		if err := work(); err != nil {
			return 0, err
		}
	}
	runtime.ReadMemStats(&after)
	return float64(after.TotalAlloc-before.TotalAlloc) / runs, nil
}
