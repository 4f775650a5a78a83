// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"encoding/json"
	"errors"
	"os"

	"funlab.casa/omen/internal/host/dpkg"
	"funlab.casa/omen/internal/keylime/allowlist"
)

// The container runs this program with one of these arguments, which no package has as its name.
const (
	listArgument   = "@list"
	straysArgument = "@strays"
)

// The paths of this program and of the log inside the container.
const (
	guestProgram = "/var/lib/packagesweep/packagesweep"
	guestLog     = "/var/lib/packagesweep/log"
)

// An event is one line of a package's log, in JSON. It has one of these fields.
type event struct {
	Measured *allowlist.Entry `json:",omitempty"` // a file was executed, or mapped as executable
	List     string           `json:",omitempty"` // the host has sent this package list
	Strays   []string         `json:",omitempty"`
	Note     string           `json:",omitempty"`
}

// appendEvent writes a line at once, so that several processes can share the log.
func appendEvent(log string, e event) error {
	file, err := os.OpenFile(log, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	err = json.NewEncoder(file).Encode(e)
	return errors.Join(err, file.Close())
}

// logList runs after each run of dpkg, as omen-agent's hook does.
func logList(ctx context.Context) error {
	list, err := dpkg.System{Root: "/"}.List(ctx)
	if err != nil {
		return err
	}
	return appendEvent(guestLog, event{List: list.String()})
}

func logStrays(ctx context.Context) error {
	strays, err := dpkg.System{Root: "/"}.Strays(ctx)
	if err != nil {
		return err
	}
	return appendEvent(guestLog, event{Strays: strays})
}
