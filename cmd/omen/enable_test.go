// SPDX-License-Identifier: Apache-2.0

package main

import (
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/testutil/baostub"
)

func TestEnableClearsViolationOfActiveHostOnlyByName(t *testing.T) {
	violation := keylimestate.Record{Violation: &keylimestate.Violation{Reason: "a program"}}
	for name, tc := range map[string]struct {
		args, unreadable  string
		wantEnabled, want string
		code              int
	}{
		"pattern":            {args: "web*", wantEnabled: "web2", want: "allow logins by web2\n"},
		"only active hosts":  {args: "web1*", want: "nothing to do"},
		"no match":           {args: "db*", want: "does not exist", code: 1},
		"name and pattern":   {args: "web* web1", wantEnabled: "web1 web2", want: `web1, and clear its Keylime violation "a program"`},
		"unknown state":      {args: "web*", unreadable: "host/web1", wantEnabled: "web2", want: "not done: allow logins by web1", code: exitRefused},
		"unknown violations": {args: "web1", unreadable: "keylime", wantEnabled: "web1", want: "cannot tell whether"},
	} {
		t.Run(name, func(t *testing.T) {
			s := startStagingStub(t)
			t.Setenv("BAO_NAMESPACE", "staging")
			hosts := baostub.Listing{"web1": openbao.Host{State: openbao.StateActive}, "web2": openbao.Host{State: "quarantined"}}
			s.Set("auth/tpm/hosts/detailed", hosts)
			for name, h := range hosts {
				s.Set("auth/tpm/host/"+name, h)
			}
			s.Set("auth/tpm/keylime", keylimestate.Fleet{Hosts: []keylimestate.Host{{Name: "web1", Record: violation}}})
			s.Set("auth/tpm/"+tc.unreadable, baostub.Denied())
			code, stdout, stderr := runOmen(t, strings.Fields("enable --yes "+tc.args)...)
			if code != tc.code || !strings.Contains(stdout+stderr, tc.want) {
				t.Errorf("exit code %d\n%s%s", code, stdout, stderr)
			}
			if enabled := regexp.MustCompile(`web\d`).FindAllString(s.Written(), -1); strings.Join(enabled, " ") != tc.wantEnabled {
				t.Errorf("wrote %q, want to enable %q", s.Written(), tc.wantEnabled)
			}
		})
	}
}
