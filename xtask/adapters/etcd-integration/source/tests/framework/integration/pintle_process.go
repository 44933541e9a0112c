package integration

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/coreos/go-semver/semver"
	"google.golang.org/protobuf/encoding/protojson"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/config"
	"go.etcd.io/etcd/server/v3/etcdserver"
)

// The sockets of a process. The adapter asks for its state at controlSocket, which has no TLS.
const (
	peerSocket = iota
	clientSocket
	controlSocket
)

// pollInterval is for what a process does not announce.
const pollInterval = 5 * time.Millisecond

// stopLimit is how long a member may take to hand the leadership over and exit.
const stopLimit = 5 * time.Second

var (
	// processes has the running ones by their process ID.
	processes    sync.Map
	processCount atomic.Int32
	loggedID     = regexp.MustCompile(`"local-member-id":"(\w+)"`)
)

// Process has those methods of etcd's server that the tests use.
type Process struct {
	// It is nil, and only lets the excluded tests compile.
	*etcdserver.EtcdServer
	Cfg config.ServerConfig

	number      int32
	command     *exec.Cmd
	id          atomic.Uint64
	isSignalled atomic.Bool
	exited      chan struct{}
	links       links
}

func newProcess(config config.ServerConfig) *Process {
	return &Process{Cfg: config, number: processCount.Add(1), exited: make(chan struct{})}
}

// socket returns a file in the test's directory, whose name has the form of a URL's host.
func (p *Process) socket(kind int) string { return fmt.Sprintf("localhost:%d%d", p.number, kind) }

// start returns when the process runs as a member, or with the last line of its log if it has exited.
func (p *Process) start(flags []string) error {
	p.command = exec.Command(os.Getenv("PINTLE"), flags...)
	log, _ := p.command.StderrPipe()
	if err := p.command.Start(); err != nil {
		close(p.exited)
		return err
	}
	processes.Store(p.command.Process.Pid, p)
	var lastLine string
	opened := make(chan struct{})
	go func() {
		var isOpen, isRemoved bool
		for lines := bufio.NewScanner(log); lines.Scan(); {
			lastLine = lines.Text()
			p.Cfg.Logger.Info(lastLine)
			if match := loggedID.FindStringSubmatch(lastLine); match != nil && p.MemberID() == 0 {
				id, _ := types.IDFromString(match[1])
				p.id.Store(uint64(id))
			}
			// It is the first line after the checks that refuse a start.
			if strings.Contains(lastLine, "abled backend quota") {
				isOpen = true
				close(opened)
			}
			isRemoved = isRemoved || strings.Contains(lastLine, "data-dir used by this member must be removed")
		}
		// Most tests would pass without one of their followers. A crash of etcd's server ends the test program too.
		if err := p.command.Wait(); isOpen && !p.isSignalled.Load() && (err != nil || !isRemoved) {
			panic(fmt.Sprintf("the member %s has ended by itself (%v): %s", p.Cfg.Name, p.command.ProcessState, lastLine))
		}
		processes.Delete(p.command.Process.Pid)
		close(p.exited)
	}()
	select {
	case <-opened:
		return nil
	case <-p.exited:
		return fmt.Errorf("pintle has exited: %s", lastLine)
	}
}

// await returns false if the process exits before the condition holds.
func (p *Process) await(condition func() bool) bool {
	for !condition() {
		select {
		case <-p.exited:
			return false
		case <-time.After(pollInterval):
		}
	}
	return true
}

// ask returns the body of a successful response, and otherwise nothing.
func (p *Process) ask(method, path string) string {
	dial := func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("unix", p.socket(controlSocket))
	}
	client := http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}, Timeout: RequestWaitTimeout}
	request, _ := http.NewRequest(method, "http://localhost"+path, strings.NewReader("{}"))
	response, err := client.Do(request)
	if err != nil {
		return ""
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		return ""
	}
	return string(body)
}

// status waits for an answer, so that a failure does not pass for a member without a leader. It is empty if the process
// has exited. With authentication it would need a user, but no test asks then.
func (p *Process) status() *pb.StatusResponse {
	var status pb.StatusResponse
	p.await(func() bool {
		body := p.ask(http.MethodPost, "/v3/maintenance/status")
		return protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal([]byte(body), &status) == nil
	})
	return &status
}

func (p *Process) MemberID() types.ID { return types.ID(p.id.Load()) }

func (p *Process) Lead() uint64 { return p.status().GetLeader() }

func (p *Process) Leader() types.ID { return types.ID(p.Lead()) }

func (p *Process) AppliedIndex() uint64 { return p.status().GetRaftAppliedIndex() }

func (p *Process) ClusterVersion() *semver.Version {
	_, rest, _ := strings.Cut(p.ask(http.MethodGet, "/version"), `"etcdcluster":"`)
	text, _, _ := strings.Cut(rest, `"`)
	version, _ := semver.NewVersion(text)
	return version
}

func (p *Process) ReadyNotify() <-chan struct{} {
	ready := make(chan struct{})
	go func() {
		if p.await(func() bool { return p.ask(http.MethodGet, "/readyz/linearizable_read") != "" }) {
			close(ready)
		}
	}()
	return ready
}

func (p *Process) StopNotify() <-chan struct{} { return p.exited }

func (p *Process) HardStop() { p.end(syscall.SIGKILL) }

// TryTransferLeadershipOnShutdown stops the member, because nothing else makes a process choose a successor.
func (p *Process) TryTransferLeadershipOnShutdown() error {
	began := time.Now()
	p.end(syscall.SIGTERM)
	if took := time.Since(began); !p.command.ProcessState.Success() || took > stopLimit {
		return fmt.Errorf("the member has ended after %v with %v", took, p.command.ProcessState)
	}
	return nil
}

func (p *Process) end(signal syscall.Signal) {
	p.isSignalled.Store(true)
	if p.command.Process != nil {
		p.command.Process.Signal(signal)
	}
	<-p.exited
}
