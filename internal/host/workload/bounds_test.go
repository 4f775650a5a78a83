// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/svidclient"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/testutil/wait"
)

// emptyRequest is a gRPC frame with an empty message, which is the request of both supported
// methods.
var emptyRequest = []byte{0, 0, 0, 0, 0}

// A callResult is the outcome of one gRPC call.
type callResult struct {
	httpStatus          int
	grpcStatus, message string
	body                []byte
}

// rawCall makes a gRPC call from the test process with plain net/http, so that mutations can make
// the request invalid.
func (srv *testServer) rawCall(path string, body []byte, mutations ...func(*http.Request)) callResult {
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true)
	transport := &http.Transport{Protocols: protocols, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", srv.socket)
	}}
	defer transport.CloseIdleConnections()
	ctx, cancel := context.WithTimeout(srv.t.Context(), 20*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://localhost"+path, bytes.NewReader(body))
	if err != nil {
		return callResult{message: err.Error()}
	}
	req.Header.Set("Content-Type", "application/grpc")
	req.Header.Set("workload.spiffe.io", "true")
	for _, mutate := range mutations {
		mutate(req)
	}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return callResult{message: err.Error()}
	}
	defer resp.Body.Close()
	respBody, err := io.ReadAll(resp.Body)
	result := callResult{resp.StatusCode, resp.Trailer.Get("Grpc-Status"), resp.Trailer.Get("Grpc-Message"), respBody}
	if err != nil {
		result.message = err.Error()
	}
	return result
}

func withHeader(name string, values ...string) func(*http.Request) {
	return func(r *http.Request) { r.Header[http.CanonicalHeaderKey(name)] = values }
}

// TestMalformedRequestsAreRejected checks that invalid, oversized and unsupported requests get the
// right status and never receive an SVID.
func TestMalformedRequestsAreRejected(t *testing.T) {
	testenv.Require(t, testenv.Root())
	srv := startServer(t, newFakeSource(t), 0)
	oversized := append([]byte{0, 0, 0, 0x10, 1}, make([]byte, 4097)...)
	for name, tc := range map[string]struct {
		path   string
		body   []byte
		mutate func(*http.Request)
		want   string
	}{
		"header false":       {fetchSVIDPath, emptyRequest, withHeader("workload.spiffe.io", "false"), "200 3"},
		"header twice":       {fetchSVIDPath, emptyRequest, withHeader("workload.spiffe.io", "true", "true"), "200 3"},
		"header in capitals": {fetchSVIDPath, emptyRequest, withHeader("workload.spiffe.io", "TRUE"), "200 3"},
		"no header":          {fetchSVIDPath, emptyRequest, withHeader("workload.spiffe.io"), "200 3"},
		"no request":         {fetchSVIDPath, nil, nil, "200 3"},
		"truncated request":  {fetchSVIDPath, []byte{0, 0, 0, 0, 7, 1}, nil, "200 3"},
		"huge declared size": {fetchSVIDPath, []byte{0, 0xff, 0xff, 0xff, 0xff, 1}, nil, "200 8"},
		"oversized request":  {fetchSVIDPath, oversized, nil, "200 8"},
		"compressed":         {fetchSVIDPath, []byte{1, 0, 0, 0, 0}, nil, "200 12"},
		"unsupported method": {servicePath + "FetchJWTBundles", emptyRequest, nil, "200 12"},
		"another service":    {"/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", emptyRequest, nil, "200 12"},
		"the path of a file": {"/../../etc/passwd", emptyRequest, nil, "200 12"},
		"not gRPC":           {fetchSVIDPath, emptyRequest, withHeader("Content-Type", "application/json"), "415 "},
		"GET request":        {fetchSVIDPath, nil, func(r *http.Request) { r.Method = http.MethodGet }, "415 "},
	} {
		t.Run(name, func(t *testing.T) {
			if tc.mutate == nil {
				tc.mutate = func(*http.Request) {}
			}
			got := srv.rawCall(tc.path, tc.body, tc.mutate)
			if gotStatus := fmt.Sprintf("%d %s", got.httpStatus, got.grpcStatus); gotStatus != tc.want || bytes.Contains(got.body, []byte("spiffe://")) {
				t.Errorf("%s: %+v", gotStatus, got)
			}
		})
	}
	if out := srv.runClient(0, svidclient.ModeFetch); !strings.HasSuffix(out, "code OK\n") {
		t.Errorf("after all that: %q", out)
	}
}

// TestConnectionLimits checks that unlisted users cannot lock out a listed user, and that one
// listed user cannot lock out another.
func TestConnectionLimits(t *testing.T) {
	testenv.Require(t, testenv.Root())
	source := newFakeSource(t)
	srv := startServer(t, source, listedUID)
	idleConns := srv.openIdleConns(maxUnlistedUserConns)
	srv.wantConnRejected()
	if out := srv.runClient(listedUID, svidclient.ModeFetch); !strings.HasSuffix(out, "code OK\n") {
		t.Errorf("a listed user: %q", out)
	}
	for _, conn := range idleConns {
		conn.Close()
	}
	wait.For(t, waitTimeout, "a free connection slot", func() bool { return srv.runClient(0, svidclient.ModeFetch) == "code PermissionDenied\n" })

	srv = startServer(t, source, listedUID, 0)
	srv.openIdleConns(maxConnsPerUser)
	srv.wantConnRejected()
	if out := srv.runClient(listedUID, svidclient.ModeFetch); !strings.HasSuffix(out, "code OK\n") {
		t.Errorf("another listed user: %q", out)
	}
}

// openIdleConns opens n connections that send nothing.
func (srv *testServer) openIdleConns(n int) (conns []net.Conn) {
	srv.t.Helper()
	for range n {
		conn, err := net.Dial("unix", srv.socket)
		if err != nil {
			srv.t.Fatal(err)
		}
		srv.t.Cleanup(func() { conn.Close() })
		conns = append(conns, conn)
	}
	return conns
}

// wantConnRejected checks that the server immediately closes an additional connection.
func (srv *testServer) wantConnRejected() {
	srv.t.Helper()
	conn := srv.openIdleConns(1)[0]
	if err := conn.SetReadDeadline(time.Now().Add(20 * time.Second)); err != nil {
		srv.t.Fatal(err)
	}
	start := time.Now()
	if n, err := conn.Read(make([]byte, 1)); err == nil || time.Since(start) > ioTimeout/2 {
		srv.t.Errorf("read %d after %s: %v", n, time.Since(start), err)
	}
}

// TestSocketLifecycle checks that the socket is accessible to all users and exists only while the
// server runs. The server must replace a stale socket, but not an active socket or a regular file.
func TestSocketLifecycle(t *testing.T) {
	source := newFakeSource(t)
	srv := startServer(t, source, 0)
	info, err := os.Lstat(srv.socket)
	if err != nil || info.Mode() != os.ModeSocket|0o666 {
		t.Errorf("%v, %v", info, err)
	}
	settings := Settings{Socket: srv.socket, SVID: source.get, Allowed: allowUsers(0)}
	if _, err := listen(settings); err == nil || !strings.Contains(err.Error(), "another process") {
		t.Errorf("second listener: %v", err)
	}
	srv.stop()
	if _, err := os.Lstat(srv.socket); !os.IsNotExist(err) {
		t.Errorf("left: %v", err)
	}

	stale, err := net.ListenUnix("unix", &net.UnixAddr{Name: srv.socket, Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}
	stale.SetUnlinkOnClose(false)
	stale.Close()
	l, err := listen(settings)
	if err != nil {
		t.Fatalf("with a stale socket: %v", err)
	}
	l.Close()

	if err := os.WriteFile(srv.socket, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := listen(settings); err == nil || !strings.Contains(err.Error(), "is not a socket") {
		t.Errorf("a file: %v", err)
	}
	worldWritable := filepath.Join(newSocketDir(t), "open")
	if err := os.Mkdir(worldWritable, 0o777); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(worldWritable, 0o777); err != nil {
		t.Fatal(err)
	}
	settings.Socket = filepath.Join(worldWritable, "workload.sock")
	if _, err := listen(settings); err == nil || !strings.Contains(err.Error(), "written by other users") {
		t.Errorf("in a world-writable directory: %v", err)
	}
}

// TestEndpointAppliesNewSettings checks that new settings take effect immediately, and that nil
// settings close the socket. An unusable socket path must be logged with a hint, and must not block
// later settings.
func TestEndpointAppliesNewSettings(t *testing.T) {
	source := newFakeSource(t)
	logs := &syncBuffer{}
	e := NewEndpoint(slog.New(slog.NewTextHandler(logs, nil)))
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); e.Run(ctx) }()
	first, second := filepath.Join(newSocketDir(t), "a.sock"), filepath.Join(newSocketDir(t), "b.sock")
	exists := func(path string) bool { _, err := os.Lstat(path); return err == nil }
	useSocket := func(socket string) { e.Use(&Settings{Socket: socket, SVID: source.get, Allowed: allowUsers(0)}) }

	useSocket(first)
	wait.For(t, waitTimeout, "the first socket", func() bool { return exists(first) })
	useSocket(second)
	wait.For(t, waitTimeout, "the second socket", func() bool { return exists(second) && !exists(first) })
	e.Use(nil)
	wait.For(t, waitTimeout, "no socket", func() bool { return !exists(second) })
	if err := os.Chmod(filepath.Dir(first), 0o777); err != nil {
		t.Fatal(err)
	}
	useSocket(first)
	wait.For(t, waitTimeout, "the logged error", func() bool {
		return strings.Contains(logs.String(), "cannot serve the workload API") && strings.Contains(logs.String(), `remedy="use a directory that is owned by root`)
	})
	useSocket(second)
	wait.For(t, waitTimeout, "the second socket again", func() bool { return exists(second) })
	cancel()
	<-done
	if exists(second) {
		t.Error("the socket is left")
	}
}
