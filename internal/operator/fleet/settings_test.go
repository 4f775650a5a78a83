// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/testutil/must"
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

func TestHostsInheritServicesAndSettings(t *testing.T) {
	f := mustParse(t, strings.Replace(customizedFile, "group = ", "group\u00a0= ", 1))
	a := f.Find("a")
	if c := a.Certificates(); len(c) != 1 || c[0].Names[0] != "a.shop.test" || c[0].TTL != 7*defaultTTL || a.SSH.Host != "a.example.test" {
		t.Errorf("%+v", a)
	}
	const want = "[alarm.command certificate.shop.service.reload profile.shop.add profile.shop.service.unit seal.policy]"
	if got := fmt.Sprint(a.Settings.Keys()); got != want {
		t.Errorf("got %s", got)
	}
	if got := fmt.Sprint(f.Find("b").ProgramNames()); got != "[alarm metrics mtls-client]" {
		t.Errorf("custom profiles with the names of new keys: %s", got)
	}
	must.OK(t, validateWithSchema(t, compileSchema(t), customizedFile))
}

func TestEveryBuiltInProfileAcceptsSettings(t *testing.T) {
	for _, name := range program.BuiltInNames() {
		mustParse(t, serverLine+"[host.a."+name+"]\nnames = 'a.test'\nkey = 'file'")
	}
}
