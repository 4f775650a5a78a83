// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/install/service"
	"funlab.casa/omen/install/unitfile"
)

// TestUnitFollows: systemd reads agent.toml again where that has changed, and restarts the agent
// where the next process will have what this one lacks, once for each configuration. What a real
// systemd makes of it is in test/systemd.
func TestUnitFollows(t *testing.T) {
	for name, row := range map[string]struct {
		stale, lacks, generates, others bool
		want                            []string
	}{
		"nothing has changed":  {generates: true},
		"the order":            {stale: true, generates: true, want: []string{"read"}},
		"it lacks something":   {stale: true, lacks: true, generates: true, want: []string{"read", "restart"}},
		"the first agent.toml": {lacks: true, generates: true, want: []string{"read", "restart"}},
		"there is no generator": {
			lacks: true, want: []string{"read"},
		},
		"another unit runs it": {stale: true, lacks: true, generates: true, others: true},
	} {
		var did []string
		var log bytes.Buffer
		read := false
		ctx, end := context.WithCancel(t.Context())
		u := &Unit{
			States: func(context.Context, []string) ([]service.State, error) {
				state := service.State{Name: unitfile.Agent, PID: uint32(os.Getpid()), Stale: row.stale && !read}
				if row.others {
					state.PID = 1
				}
				if read && row.generates {
					state.Environment = []string{"given"}
				}
				return []service.State{state}, nil
			},
			ReadAgain: func(context.Context) error { read, did = true, append(did, "read"); return nil },
			Restart:   func(context.Context, string) error { did = append(did, "restart"); end(); return nil },
			Log:       slog.New(slog.NewTextHandler(&log, nil)),
		}
		u.Use(func(environment []string) []string {
			if row.lacks && !slices.Contains(environment, "given") {
				return []string{"signals"}
			}
			return nil
		})
		u.Follow(ctx)
		u.Follow(ctx)
		end()
		if !slices.Equal(did, row.want) {
			t.Errorf("%s: %v, not %v", name, did, row.want)
		}
		if said := strings.Contains(log.String(), "level=WARN"); said == row.generates {
			t.Errorf("%s: it says %s", name, log.String())
		}
	}
}
