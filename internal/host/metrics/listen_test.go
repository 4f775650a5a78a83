// SPDX-License-Identifier: Apache-2.0

package metrics

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/testutil/wait"
)

// startListener serves the metrics of testState on a free loopback port. Calling stop shuts the
// listener down.
func startListener(t *testing.T) (m *Metrics, address string, stop func()) {
	t.Helper()
	probe, err := net.Listen("tcp", "127.0.0.1:0")
	must.OK(t, err)
	address = probe.Addr().String()
	must.OK(t, probe.Close())
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	m = New("v", "", slog.New(slog.DiscardHandler))
	m.ObserveState(testState())
	must.OK(t, m.Listen(ctx, address))
	return m, address, cancel
}

// sendRawRequest sends request verbatim, and returns the response's status code and body. The
// status is 0 if no response arrives.
func sendRawRequest(t *testing.T, address, request string) (int, string) {
	t.Helper()
	conn, err := net.Dial("tcp", address)
	must.OK(t, err)
	defer conn.Close()
	must.OK(t, conn.SetDeadline(time.Now().Add(20*time.Second)))
	if _, err := io.WriteString(conn, request); err != nil {
		return 0, ""
	}
	method, _, _ := strings.Cut(request, " ")
	response, err := http.ReadResponse(bufio.NewReader(conn), &http.Request{Method: method})
	if err != nil {
		return 0, ""
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body) // an oversized request may cause a reset after the response
	return response.StatusCode, string(body)
}

func TestListenerRejectsOtherRequests(t *testing.T) {
	m, address, _ := startListener(t)
	_, port, _ := net.SplitHostPort(address)
	rawRequest := func(methodAndPath, host string) string {
		return fmt.Sprintf("%s HTTP/1.1\r\nHost: %s\r\n\r\n", methodAndPath, host)
	}
	for _, tc := range []struct {
		request    string
		wantStatus int
	}{
		{rawRequest("GET /metrics", address), 200},
		{rawRequest("GET /metrics", "localhost:"+port), 200},
		{rawRequest("GET /metrics", "[::1]:"+port), 200},
		{rawRequest("GET /metrics", "evil.example:"+port), 421},
		{rawRequest("GET /metrics", "10.10.2.62:"+port), 421},
		{rawRequest("GET /metrics", ""), 421},
		{rawRequest("GET /", address), 404},
		{rawRequest("GET /metrics/", address), 404},
		{rawRequest("GET /debug/pprof/", address), 404},
		{rawRequest("POST /metrics", address), 405},
		{rawRequest("HEAD /metrics", address), 405},
		{"GET /metrics HTTP/1.1\r\nHost: " + address + "\r\nX: " + strings.Repeat("x", 64<<10) + "\r\n\r\n", 431},
	} {
		wantStatus, body := sendRawRequest(t, address, tc.request)
		if wantStatus != tc.wantStatus {
			t.Errorf("%.60q: %d, not %d", tc.request, wantStatus, tc.wantStatus)
		}
		text, err := m.Text()
		must.OK(t, err)
		if tc.wantStatus == 200 && body != string(text) || tc.wantStatus != 200 && strings.Contains(body, "omen_") {
			t.Errorf("%.60q: %s", tc.request, body)
		}
	}
}

func TestListenerReleasesPortOnCancel(t *testing.T) {
	m, address, stop := startListener(t)
	if err := m.Listen(t.Context(), address); err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("port already in use: %v", err)
	}
	stop()
	wait.ForSuccess(t, 10*time.Second, func(context.Context) error { return m.Listen(t.Context(), address) })
}

// TestSlowClientsTimeOut checks that clients which never finish their request cannot occupy all
// connection slots indefinitely.
func TestSlowClientsTimeOut(t *testing.T) {
	testenv.Slow(t)
	_, address, _ := startListener(t)
	for range maxConnections + 2 {
		conn, err := net.Dial("tcp", address)
		must.OK(t, err)
		defer conn.Close()
		_, err = io.WriteString(conn, "GET /metrics HTTP/1.1\r\n")
		must.OK(t, err)
	}
	if status, _ := sendRawRequest(t, address, "GET /metrics HTTP/1.1\r\nHost: "+address+"\r\n\r\n"); status != 200 {
		t.Errorf("status %d", status)
	}
}

func TestListenRejectsNonLoopbackAddress(t *testing.T) {
	var log bytes.Buffer
	m := New("v", "", slog.New(slog.NewTextHandler(&log, nil)))
	for _, address := range []string{"0.0.0.0:0", "[::]:0", ":0", "localhost:0", "192.0.2.1:9464", "x"} {
		if err := m.Listen(t.Context(), address); err == nil {
			t.Errorf("listens at %s", address)
		}
	}
}
