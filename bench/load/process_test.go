// SPDX-License-Identifier: Apache-2.0

package load

import (
	"os"
	"testing"
	"time"
)

func TestProcessCPUTime(t *testing.T) {
	used, err := parseStat("12 (a) b (c) S 1 12 12 0 -1 4194560 100 0 0 0 250 50 7 7 20 0 1 0 100 0 0")
	if err != nil || used != 3*time.Second {
		t.Errorf("%s: %v, want 3s", used, err)
	}
	for _, text := range []string{"", "12 (a) S 1", "12 (a) S 1 12 12 0 -1 4194560 100 0 0 0 x 50 7"} {
		if _, err := parseStat(text); err == nil {
			t.Errorf("parseStat(%q) succeeded, want an error", text)
		}
	}
	before, err := processCPUTime(os.Getpid())
	for deadline := time.Now().Add(20 * time.Second); err == nil && time.Now().Before(deadline); {
		var after time.Duration
		if after, err = processCPUTime(os.Getpid()); after > before {
			return
		}
	}
	t.Errorf("CPU time did not increase: %v", err)
}
