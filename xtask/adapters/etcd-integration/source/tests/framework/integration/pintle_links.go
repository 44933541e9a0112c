package integration

import (
	"io"
	"maps"
	"net"
	"sync"
	"syscall"

	"go.etcd.io/etcd/client/pkg/v3/types"
)

// everyPeer stands for all members in a cut. No member has this ID.
const everyPeer = types.ID(0)

// links has the connections that are forwarded to a process, and the members from which it is cut off.
type links struct {
	sync.Mutex
	// The value is the member that has opened the connection, or nil for a client.
	open map[net.Conn]*Process
	cut  map[types.ID]bool
}

func (p *Process) CutPeer(id types.ID) { p.setCut(id, true) }

func (p *Process) MendPeer(id types.ID) { p.setCut(id, false) }

func (p *Process) setCut(id types.ID, isCut bool) {
	p.links.Lock()
	if p.links.cut == nil {
		p.links.cut = map[types.ID]bool{}
	}
	p.links.cut[id] = isCut
	p.links.Unlock()
	for _, process := range processes.Range {
		process.(*Process).closeCutLinks()
	}
}

func (p *Process) refuses(other *Process) bool {
	p.links.Lock()
	defer p.links.Unlock()
	return p.links.cut[everyPeer] || p.links.cut[other.MemberID()]
}

func (p *Process) closeCutLinks() {
	p.links.Lock()
	open := maps.Clone(p.links.open)
	p.links.Unlock()
	for connection, from := range open {
		if from != nil && (p.refuses(from) || from.refuses(p)) {
			connection.Close()
		}
	}
}

// forward serves the listener until the function that it returns is called.
func (p *Process) forward(listener net.Listener, kind int) func() {
	go func() {
		for {
			connection, err := listener.Accept()
			if err != nil {
				return
			}
			go p.relay(connection, kind)
		}
	}()
	return func() { listener.Close() }
}

func (p *Process) relay(outer net.Conn, kind int) {
	defer outer.Close()
	p.links.Lock()
	if p.links.open == nil {
		p.links.open = map[net.Conn]*Process{}
	}
	p.links.open[outer] = caller(outer)
	p.links.Unlock()
	defer func() {
		p.links.Lock()
		defer p.links.Unlock()
		delete(p.links.open, outer)
	}()
	p.closeCutLinks()

	var inner net.Conn
	if !p.await(func() bool { inner, _ = net.Dial("unix", p.socket(kind)); return inner != nil }) {
		return
	}
	go func() {
		io.Copy(inner, outer)
		inner.Close()
	}()
	io.Copy(outer, inner)
}

// caller returns the member at the other end of a Unix socket, if it is one.
func caller(connection net.Conn) (member *Process) {
	raw, _ := connection.(syscall.Conn).SyscallConn()
	raw.Control(func(socket uintptr) {
		if peer, err := syscall.GetsockoptUcred(int(socket), syscall.SOL_SOCKET, syscall.SO_PEERCRED); err == nil {
			process, _ := processes.Load(int(peer.Pid))
			member, _ = process.(*Process)
		}
	})
	return member
}
