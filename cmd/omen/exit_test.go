// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"encoding/pem"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/stall"
)

// An interrupted request never received a response, so omen must exit with exitUnreachable.
func TestInterruptedRequestExitsAsUnreachable(t *testing.T) {
	for _, command := range []string{"hosts", "audit", "init"} {
		ctx, interrupt := context.WithCancelCause(t.Context())
		server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			interrupt(errors.New("interrupt signal received"))
			stall.Handler(w, r)
		}))
		t.Cleanup(server.Close)
		t.Setenv("BAO_ADDR", server.URL)
		t.Setenv("BAO_CACERT", "")
		t.Setenv("BAO_CACERT_BYTES", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})))
		t.Setenv("BAO_TOKEN", "s.test")
		var output strings.Builder
		if code := run(ctx, []string{command}, nil, &output, &output); code != exitUnreachable || !strings.Contains(output.String(), "interrupt") {
			t.Errorf("omen %s: exit code %d: %s", command, code, &output)
		}
	}
}
