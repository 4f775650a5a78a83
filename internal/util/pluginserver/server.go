// SPDX-License-Identifier: Apache-2.0

package pluginserver

import (
	"context"
	"math"
	"sync"

	"github.com/hashicorp/go-hclog"
	goplugin "github.com/hashicorp/go-plugin"
	"github.com/openbao/openbao/sdk/v2/helper/pluginutil"
	"github.com/openbao/openbao/sdk/v2/logical"
	sdk "github.com/openbao/openbao/sdk/v2/plugin"
	"github.com/openbao/openbao/sdk/v2/plugin/pb"
	"google.golang.org/grpc"
)

// multiplexedProtocol is the version of the plugin protocol in which one process serves several mounts.
const multiplexedProtocol = 5

const (
	streamWorkers = 16      // further concurrent calls get new goroutines
	windowSize    = 4 << 20 // fits a login with the largest event log
)

// Serve handles calls from the OpenBao server that started this process, until the server shuts the
// plugin down.
//
// It behaves like the SDK's ServeMultiplex, except on the paths for which isLoginPath returns true.
// The SDK calls back to OpenBao in each request to check whether the storage supports transactions.
// On login paths, Serve reuses the storage from the mount's setup instead. These paths must not
// have an existence check.
func Serve(log hclog.Logger, factory logical.Factory, isLoginPath func(string) bool) error {
	if err := pluginutil.OptionallyEnableMlock(); err != nil {
		return err
	}
	s := &server{factory: factory, isLoginPath: isLoginPath}
	backend := &sdk.GRPCBackendPlugin{Factory: s.addMount, MultiplexingSupport: true, Logger: log}
	goplugin.Serve(&goplugin.ServeConfig{
		HandshakeConfig:  sdk.HandshakeConfig,
		VersionedPlugins: map[int]goplugin.PluginSet{multiplexedProtocol: {sdk.BackendPluginName: backend}},
		Logger:           log,
		GRPCServer: func(options []grpc.ServerOption) *grpc.Server {
			// Disable gRPC's message size limits. OpenBao already limits the size of requests
			// before it passes them on.
			options = append(options, grpc.MaxRecvMsgSize(math.MaxInt32), grpc.MaxSendMsgSize(math.MaxInt32))
			options = append(options, grpc.UnaryInterceptor(s.intercept))
			// Workers keep their grown stacks, and a fixed window saves gRPC's pings to measure the link.
			options = append(options, grpc.NumStreamWorkers(streamWorkers), grpc.StaticStreamWindowSize(windowSize), grpc.StaticConnWindowSize(windowSize))
			return goplugin.DefaultGRPCServer(options)
		},
	})
	return nil
}

type server struct {
	factory     logical.Factory
	isLoginPath func(string) bool
	mounts      sync.Map // maps a multiplex ID to a mount
}

type mount struct {
	backend logical.Backend
	storage logical.Storage
}

// addMount creates a backend, and stores it under the multiplex ID in ctx.
func (s *server) addMount(ctx context.Context, config *logical.BackendConfig) (logical.Backend, error) {
	backend, err := s.factory(ctx, config)
	if err != nil {
		return nil, err
	}
	if id := multiplexID(ctx); id != "" {
		s.mounts.Store(id, mount{backend, config.StorageView})
	}
	return backend, nil
}

// intercept handles calls for login paths, and passes all other calls to the SDK.
func (s *server) intercept(ctx context.Context, call any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	if info.FullMethod == pb.Backend_Cleanup_FullMethodName {
		s.mounts.Delete(multiplexID(ctx))
	}
	switch call := call.(type) {
	case *pb.HandleExistenceCheckArgs:
		if s.isLoginPath(call.GetRequest().GetPath()) {
			return &pb.HandleExistenceCheckReply{}, nil
		}
	case *pb.HandleRequestArgs:
		stored, _ := s.mounts.Load(multiplexID(ctx))
		if m, ok := stored.(mount); ok && s.isLoginPath(call.GetRequest().GetPath()) {
			return m.handle(ctx, call.GetRequest())
		}
	}
	return next(ctx, call)
}

// handle converts a request from the plugin protocol, runs it, and converts the response back.
func (m mount) handle(ctx context.Context, args *pb.Request) (*pb.HandleRequestReply, error) {
	req, err := pb.ProtoRequestToLogicalRequest(args)
	if err != nil {
		return nil, err
	}
	req.Storage = m.storage
	resp, requestErr := m.backend.HandleRequest(ctx, req)
	reply, err := pb.LogicalResponseToProtoResponse(resp)
	if err != nil {
		return nil, err
	}
	return &pb.HandleRequestReply{Response: reply, Err: pb.ErrToProtoErr(requestErr)}, nil
}

// multiplexID returns the ID of the mount that a gRPC call is addressed to, or "" if the call has
// no ID.
func multiplexID(ctx context.Context) string {
	id, err := pluginutil.GetMultiplexIDFromContext(ctx)
	if err != nil {
		return ""
	}
	return id
}
