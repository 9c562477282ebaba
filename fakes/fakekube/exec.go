package fakekube

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/remotecommand"
	"k8s.io/klog/v2"
	"k8s.io/streaming/pkg/httpstream/wsstream"

	"github.com/ncnkit/lifecycle/internal/fakemodel/kubemodel"
	"github.com/ncnkit/lifecycle/kube"
)

// handleExec serves pods/exec like the API server's stream translator (k8s.io/apiserver,
// pkg/util/proxy, streamtranslator.go and websocket.go). That accepts the WebSocket before it dials
// the kubelet, so the failure of a node or a container arrives as a Status inside the stream.
func (h *Handler) handleExec(w http.ResponseWriter, req *request) error {
	object, err := h.getObject(req)
	if err != nil {
		return err
	}
	pod := object.Pod
	switch {
	case pod.Node == "":
		return badRequestError("pod " + pod.Name + " does not have a host assigned")
	case !wsstream.IsWebSocketRequestWithStreamCloseProtocol(req.http):
		return badRequestError("fakekube serves exec only over WebSockets, with " + remotecommand.StreamProtocolV5Name)
	}

	conn := wsstream.NewConn(map[string]wsstream.ChannelProtocolConfig{
		remotecommand.StreamProtocolV5Name: {Binary: true, Channels: listExecChannels(req)},
	})
	quiet := klog.NewContext(req.http.Context(), klog.Logger{}) // the library logs an error for each Close
	_, streams, err := conn.Open(hijackableWriter{w}, req.http.WithContext(quiet))
	if err != nil {
		return nil // the library has refused the handshake
	}
	hangUp := func() {
		conn.SetWriteDeadline(0) // the client may have stopped reading
		_ = conn.Close()
	}
	ctx := h.serverShutdownContext(req.http) // an http.Server does not close hijacked connections
	defer context.AfterFunc(ctx, hangUp)()
	defer func() { _ = conn.Close() }()
	req.event.Status = http.StatusSwitchingProtocols
	h.reportEvent(req)

	exitCode, err := 0, h.checkKubeletAccepts(req, pod)
	if err == nil {
		exitCode, err = h.cfg.Exec(
			ctx,
			pod.Node,
			req.query["command"],
			streams[remotecommand.StreamStdIn],
			streams[remotecommand.StreamStdOut],
			streams[remotecommand.StreamStdErr],
		)
	}
	status, _ := json.Marshal(newExecStatus(exitCode, err))
	_, _ = streams[remotecommand.StreamErr].Write(status) // fails only if the client has gone
	return nil
}

// listExecChannels returns the channels by number: input, output, error, status and terminal size.
func listExecChannels(req *request) []wsstream.ChannelType {
	ifRequested := func(name string, channel wsstream.ChannelType) wsstream.ChannelType {
		if isSet, _ := strconv.ParseBool(req.query.Get(name)); isSet {
			return channel
		}
		return wsstream.IgnoreChannel
	}
	return []wsstream.ChannelType{
		ifRequested("stdin", wsstream.ReadChannel), ifRequested("stdout", wsstream.WriteChannel),
		ifRequested("stderr", wsstream.WriteChannel), wsstream.WriteChannel, wsstream.IgnoreChannel,
	}
}

// checkKubeletAccepts returns the error of the API server's own request to the kubelet. Like the
// real one, a dial error quotes the encoded command.
func (h *Handler) checkKubeletAccepts(req *request, pod *kube.Pod) error {
	container := req.query.Get("container")
	if container == "" && len(pod.Containers) > 0 {
		container = pod.Containers[0].Name
	}

	err := h.store.CheckExec(pod)
	switch {
	case errors.Is(err, kubemodel.ErrNoKubelet):
		address := net.JoinHostPort(pod.Node, "10250")
		url := fmt.Sprintf(
			"https://%s/exec/%s/%s/%s?%s",
			address,
			pod.Namespace,
			pod.Name,
			container,
			req.query.Encode(),
		)
		return fmt.Errorf("error sending request: Post %q: dial tcp %s: connect: connection refused", url, address)
	case errors.Is(err, kubemodel.ErrNoContainer):
		return fmt.Errorf("unable to upgrade connection: container not found (%q)", container)
	}
	return err
}

func newExecStatus(exitCode int, err error) metav1.Status {
	switch {
	case err != nil:
		return apierrors.NewInternalError(err).Status()
	case exitCode == 0:
		return metav1.Status{Status: metav1.StatusSuccess}
	}
	code := strconv.Itoa(exitCode)
	return metav1.Status{
		Status:  metav1.StatusFailure,
		Reason:  remotecommand.NonZeroExitCodeReason,
		Message: "command terminated with non-zero exit code: " + code,
		Details: &metav1.StatusDetails{
			Causes: []metav1.StatusCause{{Type: remotecommand.ExitCodeCauseType, Message: code}},
		},
	}
}

// hijackableWriter is for the WebSocket library, which does not unwrap a ResponseWriter.
type hijackableWriter struct{ http.ResponseWriter }

func (w hijackableWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffer, err := http.NewResponseController(w.ResponseWriter).Hijack()
	return lingeringConn{conn}, buffer, err
}

// lingeringConn reads the client's remaining frames before it closes. Closing a socket that has
// unread input resets the connection, which can discard the exit status.
type lingeringConn struct{ net.Conn }

func (c lingeringConn) Close() error {
	if conn, ok := c.Conn.(interface{ CloseWrite() error }); ok && conn.CloseWrite() == nil {
		_ = c.SetReadDeadline(time.Now().Add(time.Second))
		_, _ = io.Copy(io.Discard, c.Conn)
	}
	return c.Conn.Close()
}
