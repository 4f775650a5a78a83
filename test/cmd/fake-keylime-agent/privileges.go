// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"log"
	"os"
	"os/user"
	"strconv"
	"strings"
	"syscall"
)

// dropPrivileges permanently switches from root to runAs, which has the form "user:group". The
// process gets the user's supplementary groups. If the process is not running as root,
// dropPrivileges does nothing.
func dropPrivileges(runAs string) error {
	if os.Geteuid() != 0 {
		log.Print("not started as root: run_as is ignored")
		return nil
	}
	if runAs == "" {
		return nil
	}
	name, groupName, ok := strings.Cut(runAs, ":")
	if !ok {
		return errors.New("run_as is not user:group")
	}
	uid, groups, err := lookupUser(name)
	if err != nil {
		return err
	}
	group, err := user.LookupGroup(groupName)
	if err != nil {
		return err
	}
	gid, err := strconv.Atoi(group.Gid)
	if err != nil {
		return err
	}
	if uid == 0 && gid == 0 { // like the real agent, which stays root only with an empty run_as
		return errors.New("run_as does not drop any privileges")
	}
	if err := syscall.Setgroups(groups); err != nil {
		return err
	}
	if err := syscall.Setgid(gid); err != nil {
		return err
	}
	return syscall.Setuid(uid)
}

func lookupUser(name string) (uid int, groups []int, err error) {
	u, err := user.Lookup(name)
	if err != nil {
		return 0, nil, err
	}
	if uid, err = strconv.Atoi(u.Uid); err != nil {
		return 0, nil, err
	}
	ids, err := u.GroupIds()
	if err != nil {
		return 0, nil, err
	}
	for _, id := range ids {
		gid, err := strconv.Atoi(id)
		if err != nil {
			return 0, nil, err
		}
		groups = append(groups, gid)
	}
	return uid, groups, nil
}
