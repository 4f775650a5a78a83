// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"context"
	"errors"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// AddFarHost is [World.AddHost] for a host with a network of its own, at the other end of a
// wire: to the programs of the others its address is another machine's.
func (w *World) AddFarHost(ctx context.Context, name, address string) (*Host, error) {
	h, err := w.addHost(ctx, name, address, unix.CLONE_NEWNET)
	if err != nil {
		return nil, err
	}
	return h, h.wire(ctx)
}

func (h *Host) wire(ctx context.Context) error {
	near := "to-" + h.Name
	err := errors.Join(
		ip("link", "add", near, "type", "veth", "peer", "name", "eth0", "netns", strconv.Itoa(h.pid)),
		ip("link", "set", near, "up"),
		ip("route", "add", h.IP+"/32", "dev", near),
	)
	for _, line := range []string{"link set lo up", "link set eth0 up", "address add " + h.IP + "/32 dev eth0", "route add default dev eth0"} {
		_, failed := h.Must(ctx, "ip", strings.Fields(line)...)
		err = errors.Join(err, failed)
	}
	return err
}
