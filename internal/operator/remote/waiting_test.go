// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"log/slog"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/daemon"
	"funlab.casa/omen/internal/system/service"
)

func TestWatcherNamesWhatAgentWaitsFor(t *testing.T) {
	var got []string
	log := slog.New(slog.NewTextHandler(&waitWatcher{onWait: func(name string) { got = append(got, name) }}, nil))
	log.Info("service reloaded", "service", "other.service")
	want := []string{"nginx.service", `/opt/my "own" hook`}
	for _, name := range want {
		daemon.NewWaitLogger(log)(name, service.ProgressInterval)
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
}

func FuzzWaitWatcher(f *testing.F) {
	f.Add(strings.Repeat(`msg="waiting for it" command="\x1b[2J\n"`+"\n", 2*maxWaitNotices))
	f.Fuzz(func(t *testing.T, log string) {
		count := 0
		w := &waitWatcher{onWait: func(name string) {
			count++
			if count > maxWaitNotices || strings.ContainsAny(name, "\x1b\n") {
				t.Errorf("notice %d is %q", count, name)
			}
		}}
		w.Write([]byte(log))
	})
}
