// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"fmt"
	"slices"
	"strings"
)

// AwaitsConnection reports whether a service is a stopped unit with an active socket unit, so that
// a connection would start it.
func AwaitsConnection(ctx context.Context, c Controller) bool {
	unit, ok := c.(*Unit)
	if !ok {
		return false
	}
	properties, err := unit.properties(ctx)
	if err != nil || isActiveState(properties["ActiveState"]) {
		return false
	}
	return slices.ContainsFunc(propertyValue[[]string](properties, "TriggeredBy"), func(name string) bool {
		trigger := &Unit{name: name, bus: unit.bus}
		return strings.HasSuffix(name, ".socket") && trigger.Alive(ctx) == nil
	})
}

// HasListener reports whether a socket of this host listens on a TCP port. It does not connect.
func HasListener(port int) (bool, error) {
	sockets, err := listeningSockets(port)
	return len(sockets) > 0, err
}

// DescribeListener names a process that listens on a TCP port, for a message.
func DescribeListener(port int) string {
	processes, err := listeners(port)
	if err != nil || len(processes) == 0 {
		return fmt.Sprintf("the process on port %d", port)
	}
	return fmt.Sprintf("process %d (%s)", processes[0].pid, processes[0].displayName())
}
