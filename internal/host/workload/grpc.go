// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"encoding/binary"
	"errors"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// What gRPC needs of HTTP/2 for one call with one request and a stream of answers: see
// doc/PROTOCOL-HTTP2.md of grpc/grpc.

// statusCode is a status code of gRPC.
type statusCode int

const (
	codeInvalidArgument   statusCode = 3
	codePermissionDenied  statusCode = 7
	codeResourceExhausted statusCode = 8
	codeUnimplemented     statusCode = 12
	codeUnavailable       statusCode = 14
)

// statusError is how a call ends that does not go well. Its words are ours and plain ASCII.
type statusError struct {
	code    statusCode
	message string
}

// Error gives the words.
func (s *statusError) Error() string { return s.message }

const (
	contentType    = "application/grpc"
	maxRequestSize = 4 << 10 // both requests are empty messages
	ioTimeout      = 10 * time.Second
)

// isGRPCRequest reports that a request is a call of gRPC.
func isGRPCRequest(r *http.Request) bool {
	mediaType, _, _ := strings.Cut(r.Header.Get("Content-Type"), ";")
	return r.Method == http.MethodPost && (mediaType == contentType || strings.HasPrefix(mediaType, contentType+"+"))
}

// readRequest reads the one message of a request, and looks no further into it: what
// it may hold is not known today.
func readRequest(w http.ResponseWriter, r *http.Request) error {
	controller := http.NewResponseController(w)
	if err := controller.SetReadDeadline(time.Now().Add(ioTimeout)); err != nil {
		return err
	}
	prefix := make([]byte, 5)
	if _, err := io.ReadFull(r.Body, prefix); err != nil {
		return &statusError{codeInvalidArgument, "the request is missing"}
	}
	switch size := binary.BigEndian.Uint32(prefix[1:]); {
	case prefix[0] != 0:
		return &statusError{codeUnimplemented, "compression is not supported"}
	case size > maxRequestSize:
		return &statusError{codeResourceExhausted, "the request is too large"}
	default:
		if _, err := io.CopyN(io.Discard, r.Body, int64(size)); err != nil {
			return &statusError{codeInvalidArgument, "the request is incomplete"}
		}
	}
	return controller.SetReadDeadline(time.Time{})
}

// sendMessage writes and flushes one message. It gives up on a client that does not read in time.
func sendMessage(w http.ResponseWriter, message []byte) error {
	controller := http.NewResponseController(w)
	if err := controller.SetWriteDeadline(time.Now().Add(ioTimeout)); err != nil {
		return err
	}
	frame := make([]byte, 5, 5+len(message))
	binary.BigEndian.PutUint32(frame[1:], uint32(len(message)))
	frame = append(frame, message...)
	defer clear(frame) // it may hold a key
	if _, err := w.Write(frame); err != nil {
		return err
	}
	if err := controller.Flush(); err != nil {
		return err
	}
	return controller.SetWriteDeadline(time.Time{})
}

// writeStatus ends a call with the status that err is.
func writeStatus(w http.ResponseWriter, err error) {
	grpcCode, message := codeUnavailable, "the connection failed"
	var statusErr *statusError
	switch {
	case err == nil:
		grpcCode, message = 0, ""
	case errors.As(err, &statusErr):
		grpcCode, message = statusErr.code, statusErr.message
	}
	w.Header().Set(http.TrailerPrefix+"Grpc-Status", strconv.Itoa(int(grpcCode)))
	w.Header().Set(http.TrailerPrefix+"Grpc-Message", strings.ReplaceAll(message, "%", "%25"))
}
