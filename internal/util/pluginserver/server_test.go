// SPDX-License-Identifier: Apache-2.0

package pluginserver

import (
	"context"
	"errors"
	"testing"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/helper/pluginutil"
	"github.com/openbao/openbao/sdk/v2/logical"
	"github.com/openbao/openbao/sdk/v2/plugin/pb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

var errPassedToSDK = errors.New("passed to the SDK")

func passToSDK(context.Context, any) (any, error) { return nil, errPassedToSDK }

// newTestServer returns a server on which every login fails. The error message is the value of the
// storage entry "name", which shows the mount that handled the login.
func newTestServer() *server {
	login := func(ctx context.Context, req *logical.Request, _ *framework.FieldData) (*logical.Response, error) {
		entry, err := req.Storage.Get(ctx, "name")
		if err != nil {
			return nil, err
		}
		return nil, errors.New(string(entry.Value))
	}
	factory := func(ctx context.Context, config *logical.BackendConfig) (logical.Backend, error) {
		operations := map[logical.Operation]framework.OperationHandler{logical.UpdateOperation: &framework.PathOperation{Callback: login}}
		backend := &framework.Backend{Paths: []*framework.Path{{Pattern: "login", Operations: operations}}}
		return backend, backend.Setup(ctx, config)
	}
	return &server{factory: factory, isLoginPath: func(path string) bool { return path == "login" }}
}

func mountContext(t *testing.T, id string) context.Context {
	t.Helper()
	return metadata.NewIncomingContext(t.Context(), metadata.Pairs(pluginutil.MultiplexingCtxKey, id))
}

func newRequest(path string) *pb.HandleRequestArgs {
	return &pb.HandleRequestArgs{Request: &pb.Request{Operation: string(logical.UpdateOperation), Path: path, Data: "{}"}}
}

func TestLoginPathsSkipExistenceCheck(t *testing.T) {
	for path, want := range map[string]error{"login": nil, "config": errPassedToSDK} {
		args := &pb.HandleExistenceCheckArgs{Request: &pb.Request{Path: path}}
		if _, err := newTestServer().intercept(t.Context(), args, &grpc.UnaryServerInfo{}, passToSDK); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", path, err, want)
		}
	}
}

func TestLoginReachesItsMount(t *testing.T) {
	s := newTestServer()
	for _, id := range []string{"one", "two"} {
		storage := new(logical.InmemStorage)
		if err := storage.Put(t.Context(), &logical.StorageEntry{Key: "name", Value: []byte(id)}); err != nil {
			t.Fatal(err)
		}
		if _, err := s.addMount(mountContext(t, id), &logical.BackendConfig{System: logical.StaticSystemView{}, StorageView: storage}); err != nil {
			t.Fatal(err)
		}
	}
	for _, id := range []string{"one", "two"} {
		reply, err := s.intercept(mountContext(t, id), newRequest("login"), &grpc.UnaryServerInfo{}, passToSDK)
		if err != nil {
			t.Fatal(err)
		}
		if got := reply.(*pb.HandleRequestReply).GetErr().GetErrMsg(); got != id {
			t.Errorf("a login for mount %q reached %q", id, got)
		}
	}

	cleanup := &grpc.UnaryServerInfo{FullMethod: pb.Backend_Cleanup_FullMethodName}
	if _, err := s.intercept(mountContext(t, "two"), &pb.Empty{}, cleanup, passToSDK); !errors.Is(err, errPassedToSDK) {
		t.Errorf("the SDK did not get the cleanup: %v", err)
	}
	for id, path := range map[string]string{"one": "config", "two": "login", "three": "login", "": "login"} {
		if _, err := s.intercept(mountContext(t, id), newRequest(path), &grpc.UnaryServerInfo{}, passToSDK); !errors.Is(err, errPassedToSDK) {
			t.Errorf("the SDK did not get %s of mount %q: %v", path, id, err)
		}
	}
}
