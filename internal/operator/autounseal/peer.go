// SPDX-License-Identifier: Apache-2.0

package autounseal

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// A peerSocket describes the server's end of a TCP connection within this machine.
type peerSocket struct {
	uid    uint32 // user ID of the process that accepted the connection
	cgroup uint64 // ID of the v2 cgroup in which the listener was created; 0 before Linux 5.8
}

var errRemotePeer = errors.New("the other end of the connection is not in this network namespace")

// Constants from linux/inet_diag.h and net/tcp_states.h.
const (
	diagCgroupID   = 21         // INET_DIAG_CGROUP_ID
	diagNoCookie   = ^uint32(0) // INET_DIAG_NOCOOKIE
	tcpEstablished = 1
)

// diagSocketID mirrors struct inet_diag_sockid. Ports and addresses are in network byte order.
type diagSocketID struct {
	LocalPort, RemotePort [2]byte
	Local, Remote         [16]byte
	Interface             uint32
	Cookie                [2]uint32
}

// diagRequest is a netlink header followed by struct inet_diag_req_v2.
type diagRequest struct {
	Header                          unix.NlMsghdr
	Family, Protocol, Extensions, _ uint8
	States                          uint32
	ID                              diagSocketID
}

// diagResponse mirrors struct inet_diag_msg. Netlink attributes follow it in the response.
type diagResponse struct {
	Family, State, Timer, Retransmits          uint8
	ID                                         diagSocketID
	Expires, ReadQueue, WriteQueue, UID, Inode uint32
}

// findPeer queries the kernel for the socket at the other end of conn, using sock_diag(7). The
// server must have accepted the connection. While conn is open, no other socket can have the same
// addresses and ports, so the result describes the socket that receives what is written to conn.
func findPeer(conn *net.TCPConn) (peerSocket, error) {
	request := peerRequest(conn)
	query, err := binary.Append(nil, binary.NativeEndian, request)
	if err != nil {
		return peerSocket{}, err
	}
	data, err := querySockDiag(query)
	if errors.Is(err, unix.ENOENT) {
		return peerSocket{}, fmt.Errorf("%w, or the kernel lacks the module tcp_diag", errRemotePeer)
	}
	if err != nil {
		return peerSocket{}, fmt.Errorf("query sock_diag over AF_NETLINK: %w", err)
	}
	var response diagResponse
	size, err := binary.Decode(data, binary.NativeEndian, &response)
	if err != nil {
		return peerSocket{}, fmt.Errorf("parse the response of sock_diag: %w", err)
	}
	// If no connection matches, for example behind a NAT rule, the kernel returns the listening
	// socket on that port.
	if response.State != tcpEstablished || response.ID.RemotePort != request.ID.RemotePort {
		return peerSocket{}, errRemotePeer
	}
	return peerSocket{uid: response.UID, cgroup: cgroupAttribute(data[size:])}, nil
}

// peerRequest returns the request for the socket whose local address is the remote address of conn.
func peerRequest(conn *net.TCPConn) diagRequest {
	server := conn.RemoteAddr().(*net.TCPAddr).AddrPort()
	client := conn.LocalAddr().(*net.TCPAddr).AddrPort()
	request := diagRequest{Family: unix.AF_INET6, Protocol: unix.IPPROTO_TCP, States: 1 << tcpEstablished}
	if server.Addr().Unmap().Is4() {
		request.Family = unix.AF_INET
	}
	request.Header = unix.NlMsghdr{Len: uint32(binary.Size(request)), Type: unix.SOCK_DIAG_BY_FAMILY, Flags: unix.NLM_F_REQUEST}
	request.ID.Cookie = [2]uint32{diagNoCookie, diagNoCookie}
	binary.BigEndian.PutUint16(request.ID.LocalPort[:], server.Port())
	binary.BigEndian.PutUint16(request.ID.RemotePort[:], client.Port())
	copy(request.ID.Local[:], server.Addr().Unmap().AsSlice())
	copy(request.ID.Remote[:], client.Addr().Unmap().AsSlice())
	return request
}

// querySockDiag sends one request to the kernel and returns the payload of the response.
func querySockDiag(query []byte) ([]byte, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	// Connecting to the kernel prevents other processes from sending to this socket.
	if err := unix.Connect(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return nil, err
	}
	if err := unix.Send(fd, query, 0); err != nil {
		return nil, err
	}
	// The kernel queues its response before send returns, so the read does not need to block.
	buffer := make([]byte, 8<<10)
	size, from, err := unix.Recvfrom(fd, buffer, unix.MSG_DONTWAIT)
	if err != nil {
		return nil, err
	}
	messages, err := syscall.ParseNetlinkMessage(buffer[:size])
	if err != nil {
		return nil, err
	}
	sender, ok := from.(*unix.SockaddrNetlink)
	if !ok || sender.Pid != 0 || len(messages) != 1 || len(messages[0].Data) < 4 {
		return nil, errors.New("unexpected response")
	}
	if messages[0].Header.Type != unix.SOCK_DIAG_BY_FAMILY { // NLMSG_ERROR begins with a negated errno
		return nil, unix.Errno(-int32(binary.NativeEndian.Uint32(messages[0].Data)))
	}
	return messages[0].Data, nil
}

// cgroupAttribute returns the value of INET_DIAG_CGROUP_ID, or 0 if the attributes do not include it.
func cgroupAttribute(attributes []byte) uint64 {
	for len(attributes) >= unix.SizeofNlAttr {
		length := int(binary.NativeEndian.Uint16(attributes))
		kind := binary.NativeEndian.Uint16(attributes[2:])
		if length < unix.SizeofNlAttr || length > len(attributes) {
			break
		}
		if kind == diagCgroupID && length == unix.SizeofNlAttr+8 {
			return binary.NativeEndian.Uint64(attributes[unix.SizeofNlAttr:])
		}
		padded := (length + unix.NLA_ALIGNTO - 1) &^ (unix.NLA_ALIGNTO - 1)
		attributes = attributes[min(padded, len(attributes)):]
	}
	return 0
}
