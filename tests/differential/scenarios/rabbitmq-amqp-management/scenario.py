"""RabbitMQ serves AMQP with confirms and heartbeats on a TCP port, and its management API on an HTTP port.

There is one pod, because the brokers would not share their queues.
"""

import base64
import itertools
import json

import pika
from harness import Lab, Pod, Results, count, request

PORT_MAPPER_PORT = 14369
QUEUE = "/api/queues/%2F/jobs"
HEADERS = {"Authorization": f"Basic {base64.b64encode(b'guest:guest').decode()}", "Content-Type": "application/json"}


def run(lab: Lab) -> Results:
    def broker_environment(pod: Pod) -> dict[str, object]:
        return {
            "ERL_EPMD_PORT": PORT_MAPPER_PORT,
            "HOME": pod.directory,
            "RABBITMQ_CONFIG_FILE": lab.render("rabbitmq.conf", ip=pod.ip, amqp_port=pod.port, http_port=pod.port + 1),
            "RABBITMQ_ENABLED_PLUGINS": "rabbitmq_management",
            "RABBITMQ_ENABLED_PLUGINS_FILE": pod.directory / "plugins",
            "RABBITMQ_LOG_BASE": pod.directory,
            "RABBITMQ_MNESIA_BASE": pod.directory,
            "RABBITMQ_NODENAME": "rabbit@localhost",
        }

    # Without a running port mapper, Erlang starts one as a daemon that outlives the scenario.
    lab.start(["epmd", "-address", "127.0.0.1", "-port", PORT_MAPPER_PORT])
    server = lab.packages["conda"] / "lib/rabbitmq/sbin/rabbitmq-server"
    host, port = lab.deploy(lambda pod: [server], pods=1, protocol="tcp", env=broker_environment).address().split(":")
    # The broker also listens on the second service's port.
    management = lab.deploy(lambda pod: ["sleep", "infinity"], "other", pods=1).address()

    declared = [request(management, "PUT", QUEUE, b'{"durable":true}', HEADERS).status for _ in range(2)]
    with pika.BlockingConnection(pika.ConnectionParameters(host, int(port), heartbeat=3)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for _ in range(20):
            channel.basic_publish("", "jobs", b"x" * 200_000)
        consumed = count(len(body) for _, _, body in itertools.islice(channel.consume("jobs", auto_ack=True), 20))
        channel.cancel()
        connection.sleep(10)  # Without heartbeats, the broker would close the connection.
        channel.basic_publish("", "jobs", b"after idling")
    fetched = request(management, "POST", f"{QUEUE}/get", b'{"count":9,"ackmode":"ack_requeue_false","encoding":"auto"}', HEADERS)
    return {"declared": declared, "consumed": consumed, "fetched": [message["payload"] for message in json.loads(fetched.body)]}
