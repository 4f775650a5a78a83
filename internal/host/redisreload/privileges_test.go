// SPDX-License-Identifier: Apache-2.0

package redisreload

import (
	"errors"
	"os"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/system/account"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
)

func TestConfigIsReadAsUserOfUnit(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	const nobody, file = 65534, "/run/redis.conf"
	command := []struct {
		Path      string
		Arguments []string
	}{{"/usr/bin/redis-server", []string{"redis-server", file}}}
	systemdtest.Start(t).SetUnit("redis.service", systemdtest.Properties{"User": "nobody", "ExecStart": command})
	must.OK(t, os.WriteFile(file, []byte("port 0\nunixsocket /run/redis.sock\n"), 0o640))
	must.OK(t, syscall.Setgroups([]int{0}))
	if err := ReloadUnit(t.Context(), "redis.service", "/run"); !errors.Is(err, os.ErrPermission) {
		t.Errorf("got the error %v", err)
	}
	if os.Getuid() != nobody || os.Getgid() != nobody {
		t.Errorf("the process runs as %d:%d", os.Getuid(), os.Getgid())
	}
	if err := dropPrivileges(account.Account{UID: nobody}); err != nil {
		t.Errorf("cannot keep the current user: %v", err)
	}
}

func TestDropPrivilegesReportsEachFailure(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	const invalid = -1
	for _, user := range []account.Account{{UID: 1, Groups: []int{invalid}}, {UID: 1, GID: invalid}, {UID: invalid}} {
		if err := dropPrivileges(user); !errors.Is(err, syscall.EINVAL) {
			t.Errorf("%+v: got the error %v", user, err)
		}
	}
}
