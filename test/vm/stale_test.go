// SPDX-License-Identifier: Apache-2.0

//go:build long && amd64

package vm_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"path/filepath"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
)

// A request that times out while the VM is suspended gets its response on the next connection. The
// client must not mistake that response for the response to a later request.
func TestGuestAgentSkipsStaleResponses(t *testing.T) {
	for name, stale := range map[string]string{
		"exec":    `{"return": {"pid": 7}}`,
		"sync":    `{"return": -1}`,
		"error":   `{"error": {"desc": "invalid parameter"}}`,
		"partial": `d": 7}}`,
	} {
		t.Run(name, func(t *testing.T) {
			agent := &guestAgent{socket: filepath.Join(t.TempDir(), "guest")}
			listener := must.Get(net.Listen("unix", agent.socket))(t)
			defer listener.Close()
			go serveFakeGuestAgent(listener, stale)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			if output, err := agent.Run(ctx, "echo", "ok"); err != nil || string(output) != "ok\n" {
				t.Errorf("got %q, %v; want ok", output, err)
			}
			must.OK(t, agent.disconnect())
		})
	}
}

// serveFakeGuestAgent serves one connection. It sends the line stale first, and then responds as if
// every command printed "ok".
func serveFakeGuestAgent(listener net.Listener, stale string) {
	conn, err := listener.Accept()
	if err != nil {
		return
	}
	defer conn.Close()
	fmt.Fprintln(conn, stale)
	decoder := json.NewDecoder(conn)
	for {
		var request struct {
			Execute   string
			Arguments struct{ ID int32 }
		}
		if decoder.Decode(&request) != nil {
			return
		}
		results := map[string]any{
			"guest-sync":        request.Arguments.ID,
			"guest-exec":        map[string]int{"pid": 8},
			"guest-exec-status": execStatus{Exited: true, Out: []byte("ok\n")},
		}
		if json.NewEncoder(conn).Encode(map[string]any{"return": results[request.Execute]}) != nil {
			return
		}
	}
}
