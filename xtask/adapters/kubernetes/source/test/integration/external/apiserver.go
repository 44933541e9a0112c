package external

import (
	"crypto/rand"
	"fmt"
	"net"
	"os"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apiserver/pkg/server"
	"k8s.io/client-go/rest"
	"k8s.io/kubernetes/cmd/kube-apiserver/app/options"
)

// APIServer takes the place of the package app, and of the configurations and servers that come from it.
// So upstream's helpers still choose the options, and wait until the server is healthy.
type APIServer struct {
	// GenericAPIServer has only the configuration of the test's client.
	GenericAPIServer *server.GenericAPIServer
	options          *options.ServerRunOptions
	flags            flags
}

// NewAPIServer must get the options before upstream's code completes them.
func NewAPIServer(o *options.ServerRunOptions) *APIServer {
	return &APIServer{options: o, flags: changedFlags(o)}
}

// NewConfig adds what completing the options has produced, and an administrator for the test's client.
func (s *APIServer) NewConfig(options.CompletedOptions) (*APIServer, error) {
	serving := s.options.SecureServing
	address := serving.Listener.Addr().(*net.TCPAddr)
	s.flags.set("bind-address", address.IP)
	s.flags.set("secure-port", address.Port)
	s.flags.set("advertise-address", s.options.GenericServerRunOptions.AdvertiseAddress)
	s.flags.set("tls-cert-file", serving.ServerCert.CertKey.CertFile)
	s.flags.set("tls-private-key-file", serving.ServerCert.CertKey.KeyFile)
	certificates, err := os.ReadFile(serving.ServerCert.CertKey.CertFile)
	must(err)

	token := rand.Text()
	users := fmt.Appendf(nil, "%s,system:apiserver,loopback,system:masters\n", token)
	for _, file := range s.flags["token-auth-file"] {
		others, err := os.ReadFile(file)
		must(err)
		users = append(users, others...)
	}
	s.flags.set("token-auth-file", writeTemporary(users))

	s.GenericAPIServer = &server.GenericAPIServer{LoopbackClientConfig: &rest.Config{
		Host:        "https://" + address.String(),
		BearerToken: token,
		// Every generated certificate has this name, but not always the loopback address.
		TLSClientConfig:    rest.TLSClientConfig{CAData: certificates, ServerName: "kubernetes"},
		ContentConfig:      rest.ContentConfig{ContentType: runtime.ContentTypeProtobuf},
		DisableCompression: true,
		QPS:                -1,
	}}
	return s, nil
}

func (s *APIServer) Complete() (*APIServer, error) { return s, nil }

// StartedAPIServer listens, but may not be healthy yet.
type StartedAPIServer struct {
	GenericAPIServer *server.GenericAPIServer
	*Process
}

func (s *APIServer) CreateServerChain(*APIServer) (*StartedAPIServer, error) {
	listener := s.options.SecureServing.Listener
	must(listener.Close())
	process, err := Start("apiserver", listener.Addr().String(), s.flags.commandLine())
	return &StartedAPIServer{s.GenericAPIServer, process}, err
}

func (s *StartedAPIServer) PrepareRun() (*Process, error) { return s.Process, nil }
