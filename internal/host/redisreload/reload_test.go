// SPDX-License-Identifier: Apache-2.0

package redisreload

import (
	"bufio"
	"fmt"
	"net"
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
)

// serveRedis accepts one connection, and returns the commands that it receives there. It reports
// certFile as the current certificate, and rejects the command failing.
func serveRedis(listener net.Listener, certFile, failing string) (commands []string) {
	client, err := listener.Accept()
	if err != nil {
		return nil
	}
	defer client.Close()
	in := bufio.NewReader(client)
	for {
		request, err := readResponse(in) // requests have the same encoding
		if err != nil {
			return commands
		}
		command := strings.TrimPrefix(strings.Join(request[:2], " "), "CONFIG ")
		commands = append(commands, command)
		switch {
		case command == failing:
			fmt.Fprintf(client, "-ERR\r\n")
		case command == "GET" && certFile != "":
			fmt.Fprintf(client, "*2\r\n+%s\r\n+%s\r\n", certSetting, certFile)
		default:
			fmt.Fprintf(client, "+OK\r\n")
		}
	}
}

func TestRedisReloadsOnlyManagedCertificate(t *testing.T) {
	dir, otherDir := t.TempDir(), t.TempDir()
	managed, foreign, link := dir+"/redis.crt", otherDir+"/redis.crt", otherDir+"/link.crt"
	must.OK(t, os.WriteFile(managed, nil, 0o600))
	must.OK(t, os.Symlink(managed, link))
	for name, tc := range map[string]struct {
		config, current, failing, want string
		wantErr                        bool
	}{
		"managed":            {current: managed, want: "GET, SET"},
		"symlink":            {current: link, want: "GET, SET"},
		"foreign":            {current: foreign, want: "GET"},
		"no TLS":             {want: "GET"},
		"password":           {config: "requirepass a", current: managed, want: "AUTH a, GET, SET"},
		"wrong password":     {config: "requirepass a\nmasterauth b", current: managed, failing: "AUTH a", want: "AUTH a, AUTH b, GET, SET"},
		"denied":             {failing: "GET", want: "GET", wantErr: true},
		"denied and foreign": {config: certSetting + " " + foreign, failing: "GET", want: "GET"},
		"rejected":           {current: managed, failing: "SET", want: "GET, SET", wantErr: true},
		"CONFIG is disabled": {config: `rename-command CONFIG ""`, wantErr: true},
	} {
		listener := must.Get(net.Listen("unix", otherDir+"/socket"))(t)
		commands := make(chan []string, 1)
		go func() { commands <- serveRedis(listener, tc.current, tc.failing) }()
		s := must.Get(readTestSettings(t, certSetting+" "+managed+"\n"+tc.config, "--unixsocket", listener.Addr().String()))(t)
		err := reload(t.Context(), s, dir)
		listener.Close()
		if got := strings.Join(<-commands, ", "); got != tc.want || (err != nil) != tc.wantErr {
			t.Errorf("%s: Redis received %q, want %q: %v", name, got, tc.want, err)
		}
	}
}

func TestUnitWithDynamicUserIsRejected(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	systemd := systemdtest.Start(t)
	for _, isDynamic := range []bool{false, true} {
		systemd.SetUnit("redis.service", systemdtest.Properties{"User": "nobody", "DynamicUser": isDynamic})
		_, user, err := describeUnit(t.Context(), "redis.service")
		if strings.Contains(fmt.Sprint(err), "fixed user") != isDynamic {
			t.Errorf("DynamicUser=%t: got the user %q and the error %v", isDynamic, user.Name, err)
		}
	}
}
