// SPDX-License-Identifier: Apache-2.0

package crash

import (
	"fmt"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"

	"funlab.casa/omen/internal/testutil/matrix"
)

// runCases calls work for every case in parallel, each with its own root directory. It reports
// identical errors only once, with the first case that produced them.
func runCases[C any](t *testing.T, dir string, cases []C, work func(c C, root string) error) {
	t.Helper()
	errs := make([]error, len(cases))
	next := make(chan int)
	var wg sync.WaitGroup
	for range runtime.NumCPU() {
		wg.Go(func() {
			for i := range next {
				errs[i] = work(cases[i], caseRoot(dir, i))
			}
		})
	}
	for i := range cases {
		next <- i
	}
	close(next)
	wg.Wait()
	var kinds []string
	first := map[string]int{}
	count := map[string]int{}
	for i, err := range errs {
		if err == nil {
			continue
		}
		message := strings.ReplaceAll(err.Error(), caseRoot(dir, i), "")
		kind, _, _ := strings.Cut(message, stderrSeparator)
		count[kind]++
		if count[kind] == 1 {
			kinds = append(kinds, kind)
			first[kind] = i
		}
	}
	for _, kind := range kinds {
		t.Errorf("%v: %v (%d of %d cases)", cases[first[kind]], errs[first[kind]], count[kind], len(cases))
	}
}

// stderrSeparator precedes the helper command's output in an error message. runCases ignores the
// text after it when grouping errors.
const stderrSeparator = "; error output: "

func caseRoot(dir string, i int) string { return filepath.Join(dir, fmt.Sprintf("host-%d", i)) }

// sample returns every nth case, where n is stride, starting at index offset%stride. Tests that
// share the same cases pass different offsets to cover more of them. Unless FULL=1 is set,
// "make test-long" tries a fifth of the result.
func sample[C any](cases []C, stride, offset int) []C {
	var sampled []C
	for i := offset % stride; i < len(cases); i += stride {
		sampled = append(sampled, cases[i])
	}
	return matrix.Sample(sampled, 5)
}
