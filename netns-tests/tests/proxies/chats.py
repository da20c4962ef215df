"""Stand-ins for chat services, and a web proxy in front of them: chats.py CERTIFICATE LOG

Each service accepts what its documentation describes. The log gets a line for what a reader would see.
"""

import base64
import http.server
import json
import socket
import ssl
import sys
import threading
import urllib.parse

CERTIFICATE, LOG = sys.argv[1:]


def log(line):
    with open(LOG, "a", encoding="utf-8") as file:
        file.write(line.replace("\n", " ") + "\n")


def slack(body, _query):
    return json.loads(body)["text"]


def mattermost(body, _query):
    message = json.loads(body)
    if not isinstance(message.get("priority"), (dict, type(None))):
        raise ValueError("priority is an object")
    return message["text"]


def discord(body, _query):
    message = json.loads(body)
    if len(message["content"]) > 2000 or message["allowed_mentions"]["parse"]:
        raise ValueError("too long, or may mention somebody")
    return message["content"]


def teams(body, _query):
    message = json.loads(body)
    (attachment,) = message["attachments"]
    card = attachment["content"]
    if message["type"] != "message" or "contentUrl" not in attachment:
        raise ValueError("a required field is missing")
    if attachment["contentType"] != "application/vnd.microsoft.card.adaptive":
        raise ValueError("no card")
    if card["type"] != "AdaptiveCard" or not {"$schema", "version"} <= set(card):
        raise ValueError("a field of the card is missing")
    return card["body"][0]["text"]


def google_chat(body, _query):
    message = json.loads(body)
    if set(message) - {"text", "cardsV2", "thread"}:
        raise ValueError("unknown name")
    return message["text"]


def telegram(body, query):
    message = json.loads(body)
    if "chat_id" not in message and "chat_id" not in query:
        raise ValueError("chat not found")
    return message["text"]


def gotify(body, _query):
    message = json.loads(body)
    if not isinstance(message.get("priority", 0), int):
        raise ValueError("priority is a number")
    return message["message"]


SERVICES = {
    "hooks.slack.com": slack,
    "mattermost.test": mattermost,
    "rocket.test": slack,
    "discord.com": discord,
    "prod-1.logic.azure.com": teams,
    "chat.googleapis.com": google_chat,
    "api.telegram.org": telegram,
    "ntfy.sh": lambda body, _query: body,
    "gotify.test": gotify,
}


class Service(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        name = self.headers["Host"]
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        query = urllib.parse.parse_qs(urllib.parse.urlsplit(self.path).query)
        try:
            if name != "ntfy.sh" and self.headers["Content-Type"] != "application/json":
                raise ValueError("no JSON")
            log(f"{name} shows {SERVICES[name](body, query)}")
            self.send_response(200)
        except (KeyError, ValueError):
            self.send_response(400)
        self.end_headers()


def copy(source, sink):
    try:
        while data := source.recv(65536):
            sink.sendall(data)
        sink.shutdown(socket.SHUT_WR)
    except OSError:
        pass


class Proxy(Service):
    def is_logged_in(self):
        login = "Basic " + base64.b64encode(b"vipd:pr0xypass").decode()
        if self.headers["Proxy-Authorization"] != login:
            self.send_error(407)
        return self.headers["Proxy-Authorization"] == login

    def do_POST(self):
        if self.is_logged_in():
            log(f"proxy passes {urllib.parse.urlsplit(self.path).hostname}")
            super().do_POST()

    def do_CONNECT(self):
        if self.is_logged_in():
            log(f"proxy passes {self.path.removesuffix(':443')}")
            server = socket.create_connection(("127.0.0.1", 443))
            self.send_response(200)
            self.end_headers()
            threading.Thread(target=copy, args=(self.connection, server), daemon=True).start()
            copy(server, self.connection)


def serve(port, handler, tls=None):
    server = http.server.ThreadingHTTPServer(("", port), handler)
    if tls:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever).start()


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(CERTIFICATE)
# Otherwise the server looks up its own name, which takes long without DNS.
socket.getfqdn = lambda _name="": "chats"
serve(443, Service, context)
serve(80, Service)
serve(3128, Proxy)
log("ready")
threading.Event().wait()
