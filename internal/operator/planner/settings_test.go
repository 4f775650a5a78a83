// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
)

const customizedFile = serverLine + `
[defaults]
alarm.command = ["/bin/page"]
seal.pcrs = [0, 7]
secret.unused.owner = "app"
[profile.shop]
add = """to shop.conf:
[[[[[[[[[ it's
"""
service.unit = "shop.service"
[group.web]
shop = "{host}.shop.test"
nginx.key = "file"
[host."a.example.test"]
group = "web"
seal.policy = "none"
shop = {ttl = "1w", service.reload = ["/tmp/not-on-this-machine"]}
[host.b]
alarm = "alarm.test"
metrics.names = "metrics.test"
mtls-client = "b.test"
`

func TestPlanShowsCommandsButSendsNoneToOpenBao(t *testing.T) {
	diff := mustCompare(t, mustParse(t, customizedFile), newEmptyObserved(), Options{})
	if text := diff.Hosts[0].String(); strings.Count(text, "(runs as root)") != 2 || !strings.Contains(text, "/bin/page") {
		t.Error(text)
	}
	if text := fmt.Sprint(diff.Changes()); strings.Contains(text, "/bin/page") || strings.Contains(text, "shop.service") {
		t.Error(text)
	}
}

func TestMistakesAreCaughtInThePlan(t *testing.T) {
	for text, want := range map[string]string{
		`key = "file"`:                             "set key in [host.NAME.PROFILE]",
		`lifetime = "7d"`:                          "a certificate for the DNS name 7d",
		`grafana = "g.test"`:                       "define [profile.grafana]",
		`mysql = "db.test"`:                        "did you mean mariadb?",
		`hook = "/usr/bin/x"`:                      "service.reload",
		`alarm = "ops@example.test"`:               "[defaults.alarm]",
		`window = "02:00-04:00"`:                   "no maintenance windows",
		`ip = "10.0.0.1"`:                          "use address",
		"port = 2222":                              "host:port",
		`shared = "a.test"`:                        "move it to the top",
		"[host.b.example.test]":                    "put it in quotes",
		`[host."a.test"]`:                          "two hosts have the name a",
		"[host.a.shop]":                            "has no names",
		`metrics.listen = "0.0.0.0:1"`:             `:4: listen = "0.0.0.0:1" can be reached`,
		`alarm.command = "/bin/x"`:                 ":4: command must be a list",
		`secret.app.owner = "app"`:                 "does not have the secret",
		"[defaults]\nkey = 'file'":                 `unknown key "key"`,
		"[defaults.nginx]\nowner = 'a'":            "set files.owner",
		"[defaults.nginx]\nanchor = '/a'":          "cannot be set here",
		"[group.unused.alarm]\ncomand = []":        ":5: unknown key",
		"[profile.nginx.files]\nkey_mode = '0644'": ":5: invalid setting key_mode",
	} {
		f, err := fleet.Parse("f", []byte("server = 'https://bao.test'\n[host.a]\nnginx = 'a.test'\n"+text))
		got := fmt.Sprint(err)
		if err == nil {
			f.Servers = nil
			diff := mustCompare(t, f, newEmptyObserved(), Options{})
			got = fmt.Sprint(diff.Hosts, diff.Warnings)
		}
		if !strings.Contains(got, want) {
			t.Errorf("%s: got %s", text, got)
		}
	}
}

func TestExtraAccessIsListed(t *testing.T) {
	for want, mutate := range map[string]func(*Observed){
		"[]":  func(*Observed) {},
		"[a]": func(o *Observed) { o.Policies["a"] += formatRule("pki_int/sign/*", "update") },
		"[b]": func(o *Observed) { o.Hosts["b"] = openbao.Host{} },
	} {
		observed := newObservedWithServingHost(t)
		mutate(observed)
		if diff := mustCompare(t, mustParse(t, oneHostFile), observed, Options{Prune: true}); fmt.Sprint(diff.ExtraAccess) != want || diff.Differs() {
			t.Errorf("got %v, want %s", diff.ExtraAccess, want)
		}
	}
}
