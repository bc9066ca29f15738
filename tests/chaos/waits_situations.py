"""The ordinary situations that `waits` plays."""

import signal
import time
from collections.abc import Callable

from waits_world import EVENT_AT, TOPIC, World, now

SITUATIONS: dict[str, Callable[[World], None]] = {}


def situation(play: Callable[[World], None]) -> Callable[[World], None]:
    SITUATIONS[play.__name__.replace("_", "-")] = play
    return play


@situation
def steady(world: World) -> None:
    """Nothing happens. This shows the noise of the machine."""
    world.boot()
    world.settle()


@situation
def consumers_first(world: World) -> None:
    """The consumers start before the topic's first message."""
    world.boot()
    world.consume()
    world.began = now()
    world.at(EVENT_AT)
    world.publish(*world.nodes)


@situation
def topic_at_another_node(world: World) -> None:
    """A running node gets the topic for the first time."""
    world.boot()
    world.settle(world.nodes[:-1])
    world.at(EVENT_AT)
    world.publish(world.nodes[-1])


@situation
def scale_out(world: World) -> None:
    """A new machine starts, with a node and a publisher."""
    world.boot()
    world.settle()
    world.at(EVENT_AT)
    world.start(world.spare)
    world.publish(world.spare)


@situation
def scale_in(world: World) -> None:
    """With the settings of deploy/fleet.toml, a machine stops for good."""
    world.flags += ["-drain-on-stop=1m", "-forget-after=5m"]
    world.boot()
    world.settle()
    world.at(EVENT_AT)
    world.silence(world.nodes[-1])
    world.stop(world.nodes[-1])


@situation
def scale_out_and_in(world: World) -> None:
    """With the same settings, a new machine stops for good after 15 s."""
    world.flags += ["-drain-on-stop=1m", "-forget-after=5m"]
    scale_out(world)
    time.sleep(15)
    world.silence(world.spare)
    world.stop(world.spare)


@situation
def restart(world: World) -> None:
    """A node stops cleanly, and starts 2 s later."""
    world.boot()
    world.settle()
    world.at(EVENT_AT)
    world.restart(world.nodes[-1], signal.SIGTERM, 2)


@situation
def rolling_restart(world: World) -> None:
    """All nodes restart in turn, one every 5 s."""
    world.boot()
    world.settle()
    for turn, node in enumerate(world.nodes):
        world.at(EVENT_AT + 5 * turn)
        world.restart(node, signal.SIGTERM, 1)


@situation
def kill_and_return(world: World) -> None:
    """A node is killed, and starts with its disk 10 s later."""
    world.boot()
    world.settle()
    world.at(EVENT_AT)
    world.restart(world.nodes[-1], signal.SIGKILL, 10)


@situation
def new_service(world: World) -> None:
    """A new service subscribes with its own channel while the topic is busy."""
    world.boot()
    world.settle()
    world.at(EVENT_AT)
    world.consume(new=True)


@situation
def tail_first(world: World) -> None:
    """An operator looks into a new topic with nsq_tail for 8 s. Its first consumer starts later."""
    world.boot()
    world.publish(*world.nodes)
    world.until_listed(f"/lookup?topic={TOPIC}", len(world.nodes))
    world.began = now()
    world.at(10)
    tail = world.spawn(
        "app",
        world.commands(200)["nsq_tail"](TOPIC, "tail123456#ephemeral", world.lookup_addresses(world.lookups)),
        "tail",
    )
    world.at(18)
    tail.terminate()
    tail.wait(30)
    world.at(EVENT_AT)
    world.outages += [(node, 0.0, now()) for node in world.nodes]  # nobody asked for these messages yet
    world.consume(count=1)  # NSQ promises the backlog only to the first channel


@situation
def partition(world: World) -> None:
    """A quarter of the nodes is cut off from all else for 40 s. After 15 s of that, a new service subscribes."""
    world.boot()
    world.settle()
    few = world.nodes[-max(1, len(world.nodes) // 4) :]
    many = [it for it in world.machines if it not in few]
    world.at(EVENT_AT)
    since = now()
    world.cut(few, many)
    world.at(EVENT_AT + 15)
    world.consume(new=True)
    world.at(EVENT_AT + 40)
    world.cut(few, many, heal=True)
    world.outages += [(node, since, now()) for node in few]


@situation
def minority_lookup(world: World) -> None:
    """For 40 s, the first lookup address is cut off with one node, but consumers reach all.

    They are deployed in that time, beside a new service.
    """
    world.boot()
    world.settle()
    few = sorted({world.nodes[0], world.lookups[0]})
    many = [it for it in world.machines if it not in [*few, "app"]]
    world.at(EVENT_AT - 10)
    world.cut(few, many)
    world.at(EVENT_AT + 5)
    world.stop_consumers()
    world.consume()
    world.consume(new=True)
    world.at(EVENT_AT + 30)
    world.cut(few, many, heal=True)


@situation
def dead_lookup(world: World) -> None:
    """The server at the first lookup address has stopped for good. Then the consumers are deployed."""
    world.boot()
    world.settle()
    world.at(EVENT_AT - 7)
    world.silence(world.nodes[0])
    world.at(EVENT_AT - 5)
    world.stop(world.lookups[0])
    world.at(EVENT_AT)
    world.stop_consumers()
    world.consume()


@situation
def max_in_flight_1(world: World) -> None:
    """The consumers leave max_in_flight at the libraries' default of 1, with 8 nodes."""
    world.boot()
    world.settle(max_in_flight=1)
