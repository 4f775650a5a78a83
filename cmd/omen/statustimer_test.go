// SPDX-License-Identifier: Apache-2.0

package main

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"funlab.casa/omen/internal/operator/jobs"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

func TestTimerAlertsOnlyAfterFirstHost(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	const mounts, policies, hosts = "sys/internal/ui/mounts", "sys/policies/detailed/acl", "auth/tpm/hosts/detailed"
	type responses = map[string]any
	withoutMount := openbao.Fields{"auth": openbao.Fields{}, "secret": openbao.Fields{}}
	withMount := openbao.Fields{"auth": openbao.Fields{"tpm/": openbao.Fields{"type": "tpm"}}, "secret": openbao.Fields{"pki_int/": openbao.Fields{"type": "pki"}}}
	applied := responses{mounts: withMount, hosts: baostub.Listing{"web": openbao.Fields{"state": "active"}}}
	for _, tc := range []struct {
		name   string
		checks []responses
		want   string // in the last check's alert, or "" for no alert
	}{
		{"before omen init", []responses{{mounts: withoutMount}}, ""},
		{"before the first apply", []responses{{mounts: withoutMount}, {mounts: withMount}}, ""},
		{"an unhealthy first host", []responses{applied}, "warning"},
		{"the hosts are lost", []responses{applied, {mounts: withMount}}, "OpenBao has no hosts"},
		{"the mount is lost", []responses{applied, {mounts: withoutMount}}, "is not mounted"},
		{"applied and lost between two checks", []responses{{mounts: withoutMount, policies: baostub.Listing{"omen-host-web": openbao.Fields{}}}}, "is not mounted"},
		{"the policies are unknown", []responses{{mounts: withoutMount, policies: baostub.Denied()}}, "is not mounted"},
		{"OpenBao fails", []responses{{mounts: baostub.Denied()}}, "critical"},
		{"another server responds", []responses{{mounts: openbao.Fields{}}}, "does not list OpenBao's mounts"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			nstest.Mount(t, "tmpfs", "/var/lib", "tmpfs", 0, "")
			t.Setenv("STATE_DIRECTORY", filepath.Dir(jobs.HadHostsMarker))
			must.OK(t, os.Mkdir(filepath.Dir(jobs.HadHostsMarker), 0o755))
			must.OK(t, os.WriteFile("alert", []byte("#!/bin/sh\necho \"$OMEN_LEVEL: $OMEN_REASON\" >alerts\n"), 0o700))
			var stub *baostub.Stub
			var output strings.Builder
			var code int
			for _, check := range tc.checks {
				stub = baostub.Start(t)
				for request, response := range check {
					stub.Set(request, response)
				}
				must.OK(t, os.WriteFile("alerts", nil, 0o600))
				code = run(t.Context(), []string{"status", "--quiet", "--renew-token", "--alert", "./alert"}, strings.NewReader(""), &output, &output)
			}
			alert := string(must.Get(os.ReadFile("alerts"))(t))
			isQuiet := tc.want == ""
			if (alert == "") != isQuiet || (code == 0) != isQuiet || !strings.Contains(alert, tc.want) {
				t.Errorf("got exit code %d and the alert %q, want %q:\n%s", code, alert, tc.want, &output)
			}
			if isQuiet {
				baostub.CheckText(t, stub.Written(), "auth/token/renew-self", "")
			}
		})
	}
}

func TestHeartbeatFollowsOnlyHealthyCheckOrDeliveredAlert(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	var beats atomic.Int32
	monitor := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		beats.Add(1)
		if r.URL.Path == "/deleted" {
			http.NotFound(w, r)
		}
	}))
	defer monitor.Close()
	newSite := openbao.Fields{"auth": openbao.Fields{}, "secret": openbao.Fields{}}
	for name, tc := range map[string]struct {
		mounts              any
		alert, path         string
		wantBeats, wantCode int
	}{
		"healthy":                {newSite, "", "/", 1, 0},
		"healthy, but refused":   {newSite, "true", "/deleted", 1, exitOther},
		"the alert is delivered": {baostub.Denied(), "true", "/", 1, exitRefused},
		"the alert is lost":      {baostub.Denied(), "false", "/", 0, exitRefused},
		"the site has no alerts": {baostub.Denied(), "", "/", 0, exitRefused},
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			stateDir := filepath.Dir(jobs.HadHostsMarker)
			nstest.Mount(t, "tmpfs", "/var/lib", "tmpfs", 0, "")
			must.OK(t, os.Mkdir(stateDir, 0o755))
			must.OK(t, os.WriteFile("url", []byte(monitor.URL+tc.path), 0o600))
			t.Setenv("STATE_DIRECTORY", stateDir)
			t.Setenv("OMEN_HEARTBEAT", "url-file:url")
			baostub.Start(t).Set("sys/internal/ui/mounts", tc.mounts)
			beats.Store(0)
			var output strings.Builder
			code := run(t.Context(), []string{"--log-level=debug", "status", "--quiet", "--alert=" + tc.alert}, strings.NewReader(""), &output, &output)
			_, err := os.Stat(stateDir + "/heartbeat-failed")
			if int(beats.Load()) != tc.wantBeats || code != tc.wantCode || (err == nil) != (tc.path == "/deleted") || strings.Contains(output.String(), monitor.URL) {
				t.Errorf("got %d heartbeats, the exit code %d, and %v for the marker:\n%s", beats.Load(), code, err, &output)
			}
		})
	}
}
