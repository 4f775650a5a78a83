// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"regexp"
	"runtime"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// serviceFaultUnits holds a second TLS service, and a service that exits some time after it has read a
// wrong password.
var serviceFaultUnits = map[string]string{
	"shop": "ExecStart=/usr/bin/openssl s_server -quiet -accept 8443 -cert /etc/ssl/omen/shop/shop.crt -cert_chain /etc/ssl/omen/shop/shop.crt -key /etc/ssl/omen/shop/shop.key",
	"app":  "Restart=always\nExecStart=/bin/sh -c 'grep -q right /run/omen-agent/secrets/app/password && exec sleep infinity; sleep 3; exit 1'",
}

const serviceFaultFleet = `server = "https://bao.example.test:8200"

[profile.shop.service]
unit  = "shop.service"
probe = "127.0.0.1:8443"

[profile.plain.files]
directory = "/etc/ssl/omen/plain"

[host.bao]
shop    = "shop.example.test"
plain   = "plain.example.test"
secrets = ["app"]
secret.app.service.unit = "app.service"

[host.bao.nginx]
names = ["www.example.test"]
`

// wantState waits until the host reports a state, and checks that the other commands agree.
func (h *debianHost) wantState(name string, state observed.State, isHealthy bool) {
	h.t.Helper()
	label := regexp.QuoteMeta(state.Label())
	reported := regexp.MustCompile(`(?m)^` + name + `\s+` + label + `\s`)
	wait.For(h.t, time.Minute, name+" is "+state.Label(), func() bool { return reported.MatchString(h.mustRun("omen-agent report")) })
	h.runAndMatch("0", "omen-agent status", `^certificate +`+name+` .*\n.*\n.*\n +`+label+`$`)
	h.runAndMatch("0", "omen host bao", `, `+label+`$`)
	h.wantVerdict(isHealthy)
}

func (h *debianHost) wantVerdict(isHealthy bool) {
	h.t.Helper()
	if isHealthy {
		h.runAndMatch("0", "omen-agent status", `^status +OK`)
		h.mustRun("omen status && omen-agent doctor --check served --check secrets")
		return
	}
	h.runAndMatch("0", "omen-agent status", `^status +WARNING`)
	h.runAndMatch("10", "omen status", "problem")
	h.mustRun("! omen-agent doctor --check served --check secrets")
}

// TestServiceFaultsReachEveryView stops and crashes the services of one host, and checks their states
// before and after a renewal. It then repeats those steps with a deploy hook.
func TestServiceFaultsReachEveryView(t *testing.T) {
	runtime.LockOSThread() // the container is killed when this thread exits
	createBridge(t)
	h := startServerFromImage(t, must.Get(testnet.FindTools())(t), "debian-web.tar", "")
	h.mustRun("dpkg --install packages/*_amd64.deb")
	h.runWithConfirmation("omen init --virtual-roots vendor.pem")
	for name, lines := range serviceFaultUnits {
		h.WriteFile("/etc/systemd/system/"+name+".service", "[Unit]\nStartLimitIntervalSec=0\n[Service]\n"+lines+"\n")
	}
	h.WriteFile("/etc/systemd/system/nginx.service.d/starts.conf", "[Unit]\nStartLimitIntervalSec=0\n")
	h.mustRun("systemctl daemon-reload && bao secrets enable -path=kv kv-v2")
	h.waitForMessage("bao kv put kv/shared/app password=right", "created_time")
	h.WriteFile("/root/fleet.toml", serviceFaultFleet)
	h.runAndMatch("0", "omen apply --yes", `shop.example.test in use,`, `plain.example.test installed,`)
	h.wantState("plain", observed.Installed, true)

	checkServiceFaults(h, observed.InUse) // a renewal starts an enabled unit that has failed
	h.mustRun(`echo 'service.reload = ["/usr/bin/systemctl", "reload", "nginx.service"]' >>fleet.toml && omen apply --yes`)
	checkServiceFaults(h, observed.Failed)

	h.mustRun("systemctl start app && bao kv put kv/shared/app password=wrong; omen-agent secrets; true")
	h.waitForMessage("test $(systemctl show --value -p NRestarts app) -ge 3 && omen-agent report && omen status", "The secret app is "+observed.Restarting.Label())
	h.wantVerdict(false)
	h.mustRun("systemctl stop app && bao kv put kv/shared/app password=right && omen-agent secrets && systemctl start app && omen-agent report")
	h.wantVerdict(true)
}

// checkServiceFaults expects a crashed nginx to be in the state afterRenewal once it has been renewed.
func checkServiceFaults(h *debianHost, afterRenewal observed.State) {
	h.mustRun("systemctl stop nginx")
	h.wantState("nginx", observed.Stopped, true)
	h.mustRun("omen-agent renew")
	h.wantState("nginx", observed.Stopped, true)

	h.mustRun("systemctl kill -s KILL shop")
	h.wantState("shop", observed.Failed, false)
	h.mustRun("omen-agent renew")
	h.wantState("shop", observed.Failed, false)
	h.wantState("nginx", observed.Stopped, false)
	h.mustRun("systemctl start nginx shop")
	h.wantState("shop", observed.InUse, true)

	h.mustRun("systemctl kill -s KILL nginx")
	h.wantState("nginx", observed.Failed, false)
	h.mustRun("omen-agent renew")
	h.wantState("nginx", afterRenewal, !afterRenewal.IsFault())
	h.mustRun("systemctl start nginx")
	h.wantState("nginx", observed.InUse, true)
}
