// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"errors"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/svidclient"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/testutil/wait"
)

// UIDs for the test clients, chosen so that they do not belong to real users.
const (
	listedUID   = 47110
	unlistedUID = 47111
)

// TestGoSpiffeClientReceivesRenewedSVIDs checks that an unmodified go-spiffe client receives the
// SVID and bundle, can connect to itself with them, and receives each renewed SVID.
func TestGoSpiffeClientReceivesRenewedSVIDs(t *testing.T) {
	testenv.Require(t, testenv.Root())
	source := newFakeSource(t)
	srv := startServer(t, source, listedUID)
	firstSerial := 0x1000 + source.serial
	watcher := srv.startWatcher(listedUID)
	watcher.wantSVID(firstSerial)
	for range 2 {
		watcher.wantSVID(source.renew(time.Hour))
	}
	source.set(nil, errors.New("not proven")) // simulate a new certificate that is not verified yet
	wait.For(t, waitTimeout, "the log", func() bool { return strings.Contains(srv.log.String(), "not proven") })
	watcher.wantSVID(source.renew(time.Hour))
	if out := srv.runClient(listedUID, svidclient.ModeBundles); out != "bundle funlab.casa book\ncode OK\n" {
		t.Errorf("%q", out)
	}
	srv.stop()
	if logs := srv.log.String(); strings.Count(logs, "workload API: no certificate is available") != 1 || !strings.Contains(logs, "certificate is available again") || strings.Contains(logs, "PRIVATE") {
		t.Errorf("log:\n%s", logs)
	}
}

// TestUnauthorizedRequestsAreRejected checks that an unlisted user gets nothing, even if it
// is root. A request without the security header is rejected for every user.
func TestUnauthorizedRequestsAreRejected(t *testing.T) {
	testenv.Require(t, testenv.Root())
	source := newFakeSource(t)
	srv := startServer(t, source, listedUID)
	for _, tc := range []struct {
		uid        uint32
		mode, want string
	}{
		{unlistedUID, svidclient.ModeFetch, "code PermissionDenied\n"},
		{unlistedUID, svidclient.ModeBundles, "code PermissionDenied\n"},
		{unlistedUID, svidclient.ModeJWT, "code PermissionDenied\n"},
		{0, svidclient.ModeFetch, "code PermissionDenied\n"},
		{unlistedUID, svidclient.ModeNoHeader, "code InvalidArgument\n"},
		{listedUID, svidclient.ModeNoHeader, "code InvalidArgument\n"},
		{listedUID, svidclient.ModeJWT, "code Unimplemented\n"},
		{listedUID, svidclient.ModeFetch, "svid spiffe://funlab.casa/web 1001\ncode OK\n"},
	} {
		if out := srv.runClient(tc.uid, tc.mode); out != tc.want {
			t.Errorf("%s as %d: %q, not %q", tc.mode, tc.uid, out, tc.want)
		}
	}
	if logCount := strings.Count(srv.log.String(), "is not listed"); logCount != 1 {
		t.Errorf("logged %d times:\n%s", logCount, srv.log.String())
	}
}

// TestUnavailableMessageHidesHostDetails checks that a client learns why no SVID is available, but
// does not see the underlying error, which may contain local paths.
func TestUnavailableMessageHidesHostDetails(t *testing.T) {
	testenv.Require(t, testenv.Root())
	source := newFakeSource(t)
	source.set(nil, &UnavailableError{Message: "the key is sealed", Err: errors.New("/run/omen-agent/web/gen-000001")})
	srv := startServer(t, source, listedUID, 0)
	if out := srv.runClient(listedUID, svidclient.ModeFetch); out != "code Unavailable\n" {
		t.Errorf("%q", out)
	}
	got := srv.rawCall(fetchSVIDPath, emptyRequest)
	if got.grpcStatus != "14" || got.message != "the key is sealed" || len(got.body) != 0 {
		t.Errorf("%+v", got)
	}
	source.set(nil, errors.New("/run/omen-agent/web"))
	wait.For(t, waitTimeout, "the generic message", func() bool { return srv.rawCall(fetchSVIDPath, emptyRequest).message == "no certificate is available" })
}

// TestStreamEndsWhenSVIDExpires checks that a stream ends with Unavailable once its last SVID has
// expired and no replacement is available.
func TestStreamEndsWhenSVIDExpires(t *testing.T) {
	testenv.Require(t, testenv.Root())
	source := newFakeSource(t)
	source.renew(2 * time.Second)
	srv := startServer(t, source, 0)
	result := make(chan callResult, 1)
	go func() { result <- srv.rawCall(fetchSVIDPath, emptyRequest) }()
	wait.For(t, waitTimeout, "a stream", func() bool { return source.callCount() > 0 })
	source.set(nil, errors.New("expired"))
	if got := <-result; got.grpcStatus != "14" || len(got.body) == 0 {
		t.Errorf("%+v", got)
	}
}
