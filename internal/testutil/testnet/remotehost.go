// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"context"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// AddRemoteHost is like [Network.AddHost], but gives the host its own network namespace, connected
// by a veth pair. Programs on other hosts therefore see its address as remote.
func (n *Network) AddRemoteHost(ctx context.Context, name, address string) (*Host, error) {
	h, err := n.addHost(ctx, name, address, unix.CLONE_NEWNET)
	if err != nil {
		return nil, err
	}
	return h, h.connectVeth(ctx)
}

func (h *Host) connectVeth(ctx context.Context) error {
	localEnd := "to-" + h.Name
	if err := runIP("link", "add", localEnd, "type", "veth", "peer", "name", "eth0", "netns", strconv.Itoa(h.pid)); err != nil {
		return err
	}
	if err := runIP("link", "set", localEnd, "up"); err != nil {
		return err
	}
	if err := runIP("route", "add", h.IP+"/32", "dev", localEnd); err != nil {
		return err
	}
	for _, command := range []string{"link set lo up", "link set eth0 up", "address add " + h.IP + "/32 dev eth0", "route add default dev eth0"} {
		if _, err := h.MustRun(ctx, "ip", strings.Fields(command)...); err != nil {
			return err
		}
	}
	return nil
}
