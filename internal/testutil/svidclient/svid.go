// SPDX-License-Identifier: Apache-2.0

package svidclient

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/spiffe/go-spiffe/v2/bundle/x509bundle"
	"github.com/spiffe/go-spiffe/v2/proto/spiffe/workload"
	"github.com/spiffe/go-spiffe/v2/spiffetls/tlsconfig"
	"github.com/spiffe/go-spiffe/v2/svid/jwtsvid"
	"github.com/spiffe/go-spiffe/v2/svid/x509svid"
	"github.com/spiffe/go-spiffe/v2/workloadapi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

// ModeEnv is the environment variable that selects the workload's mode.
const ModeEnv = "OMEN_SVID_MODE"

// Values of [ModeEnv]. Each mode prints its results, followed by "code NAME" with the final gRPC
// status.
const (
	ModeWatch    = "watch"   // print and test each new SVID until SIGTERM
	ModeFetch    = "fetch"   // print the SVID once
	ModeBundles  = "bundles" // print the trust bundles once
	ModeJWT      = "jwt"     // request a JWT-SVID
	ModeNoHeader = "bare"    // request the SVID without the security header
)

// RunIfRequested runs the workload if [ModeEnv] is set. In that case done is true, and the caller
// must exit with code. The workload connects to the socket in SPIFFE_ENDPOINT_SOCKET.
func RunIfRequested() (code int, done bool) {
	mode := os.Getenv(ModeEnv)
	if mode == "" {
		return 0, false
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	modes := map[string]func(context.Context, io.Writer) error{ModeWatch: watch, ModeFetch: printSVID, ModeBundles: printBundles, ModeJWT: requestJWT, ModeNoHeader: requestWithoutHeader}
	run := modes[mode]
	if run == nil {
		fmt.Fprintf(os.Stderr, "unknown mode %q\n", mode)
		return 2, true
	}
	err := run(ctx, os.Stdout)
	fmt.Printf("code %s\n", status.Code(err))
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1, true
	}
	return 0, true
}

// watch keeps one X509Source open, as a typical go-spiffe workload does. After each update, it
// performs a handshake with the new SVID and prints the result.
func watch(ctx context.Context, out io.Writer) error {
	source, err := workloadapi.NewX509Source(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = source.Close() }()
	for {
		updated := source.Updated()
		svid, err := source.GetX509SVID()
		if err != nil {
			return err
		}
		peerSerial, err := handshakeWithSelf(ctx, source, svid)
		if err != nil {
			return fmt.Errorf("handshake: %w", err)
		}
		fmt.Fprintf(out, "svid %s %x talked to %x\n", svid.ID, svid.Certificates[0].SerialNumber.Bytes(), peerSerial)
		select {
		case <-ctx.Done():
			return nil
		case <-updated:
		}
	}
}

type x509Source interface {
	x509svid.Source
	x509bundle.Source
}

// handshakeWithSelf makes an mTLS connection to a local listener. Both sides use the SVID from
// source and verify the peer with its bundle. It returns the serial number of the server's
// certificate.
func handshakeWithSelf(ctx context.Context, source x509Source, svid *x509svid.SVID) ([]byte, error) {
	authorizer := tlsconfig.AuthorizeID(svid.ID)
	listener, err := tls.Listen("tcp", "127.0.0.1:0", tlsconfig.MTLSServerConfig(source, source, authorizer))
	if err != nil {
		return nil, err
	}
	defer func() { _ = listener.Close() }()
	serverErr := make(chan error, 1)
	go func() { serverErr <- acceptAndGreet(listener) }()
	dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: 10 * time.Second}, Config: tlsconfig.MTLSClientConfig(source, source, authorizer)}
	conn, err := dialer.DialContext(ctx, "tcp", listener.Addr().String())
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }()
	greeting := make([]byte, 4)
	_, err = io.ReadFull(conn, greeting)
	if err = errors.Join(err, <-serverErr); err != nil {
		return nil, err
	}
	return conn.(*tls.Conn).ConnectionState().PeerCertificates[0].SerialNumber.Bytes(), nil
}

// acceptAndGreet accepts one connection and writes four bytes to it, which completes the server's
// side of the handshake.
func acceptAndGreet(listener net.Listener) error {
	conn, err := listener.Accept()
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	_, err = io.WriteString(conn, "omen")
	return err
}

func printSVID(ctx context.Context, out io.Writer) error {
	svid, err := workloadapi.FetchX509SVID(ctx)
	if err == nil {
		fmt.Fprintf(out, "svid %s %x\n", svid.ID, svid.Certificates[0].SerialNumber.Bytes())
	}
	return err
}

func printBundles(ctx context.Context, out io.Writer) error {
	set, err := workloadapi.FetchX509Bundles(ctx)
	if err != nil {
		return err
	}
	for _, bundle := range set.Bundles() {
		for _, root := range bundle.X509Authorities() {
			fmt.Fprintf(out, "bundle %s %s\n", bundle.TrustDomain(), root.Subject.CommonName)
		}
	}
	return nil
}

func requestJWT(ctx context.Context, _ io.Writer) error {
	_, err := workloadapi.FetchJWTSVID(ctx, jwtsvid.Params{Audience: "omen"})
	return err
}

func requestWithoutHeader(ctx context.Context, _ io.Writer) error {
	conn, err := grpc.NewClient(os.Getenv(workloadapi.SocketEnv), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	stream, err := workload.NewSpiffeWorkloadAPIClient(conn).FetchX509SVID(ctx, &workload.X509SVIDRequest{})
	if err != nil {
		return err
	}
	_, err = stream.Recv()
	return err
}
