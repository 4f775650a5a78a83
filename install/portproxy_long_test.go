// SPDX-License-Identifier: Apache-2.0

//go:build long

package install

import (
	"fmt"
	"os"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

// The hook returns at once, as "docker restart" does, and the service starts much later.
func TestSlowServiceBehindPublishedPortRenewsWithOneRestart(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	s := startPublishedPort(t)
	s.installer.Outage = 0
	start := fmt.Sprintf("sleep %d; exec %s -c /srv/web/nginx.conf -e /srv/web/error.log", int(fileReloadTimeout.Seconds())+10, requireExecutable(t, "nginx", "apt-get install nginx-light"))
	s.write("/srv/hook", "echo restart >>/srv/restarts\n"+stopNginx+"\nsetsid -f sh -c '"+start+"' >/dev/null 2>&1")
	if d := deliverItem(t, s.installer, s.newItemFor("wiki.apps.test")); d.Err != nil || len(d.Doubts) > 0 {
		t.Errorf("got %+v", d)
	}
	if restarts := string(must.Get(os.ReadFile("/srv/restarts"))(t)); restarts != "restart\n" {
		t.Errorf("got %q", restarts)
	}
}
