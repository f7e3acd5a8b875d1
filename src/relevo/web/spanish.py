"""The Spanish of the dashboard: a catalogue of messages, which ``words`` looks up.

A key is the English text exactly as a template or the code has it. A translation has the same placeholders as its key: ``{name}``
may move, while several ``{}`` are filled in their order. Keywords, commands and states such as FAULT are not translated.

``tests/unit/web/test_i18n.py`` fails for a text without a translation, for a translation that is not used, and for placeholders
that differ.
"""

from typing import Final

SPANISH: Final[dict[str, str]] = {
    # -- events
    "done": "hecho",
    "refused": "rechazado",
    "failed": "fallido",
    "stopping": "parando",
    "had died": "había muerto",
    "set": "ajustado",
    "ended": "terminado",
    "restarted": "reiniciado",
    "in sync": "sincronizado",
    "not in sync": "sin sincronizar",
    "weight {} of quorum {}": "peso {}, con quórum {}",
    "version {}, {}": "versión {}, {}",
    # -- the plan of a reload
    "whether clients notice it is not known": "no se sabe si los clientes lo notan",
    "clients notice nothing of it": "los clientes no notan nada",
    "only clients of the dashboard, the API and the metrics may notice it": (
        "solo pueden notarlo los clientes del panel, de la API y de las métricas"
    ),
    "a plan runs no script": "un plan no ejecuta ningún script",
    "it decides which clients are kept out": "decide qué clientes quedan fuera",
    "all nodes must agree on {}: until they do, two may be master": (
        "todos los nodos deben coincidir en {}: hasta entonces puede haber dos maestros"
    ),
    "all nodes need the same addresses, and no other host may have one": (
        "todos los nodos necesitan las mismas direcciones, y ninguna otra máquina puede tener una"
    ),
    "all nodes must agree on it: until they do, a takeover may end connections": (
        "todos los nodos deben coincidir: hasta entonces un relevo puede cortar conexiones"
    ),
    "all directors must agree on it: until they do, they may not hear each other": (
        "todos los directores deben coincidir: hasta entonces puede que no se oigan"
    ),
    "it takes its addresses unless it hears a master with the same settings": (
        "toma sus direcciones si no oye a un maestro con los mismos ajustes"
    ),
    "its addresses are served only if another node has it": "sus direcciones solo se atienden si otro nodo la tiene",
    "its result may move the addresses; {}": "su resultado puede mover las direcciones; {}",
    "no master is heard, and the addresses may move; {}": "no se oye a ningún maestro, y las direcciones pueden moverse; {}",
    "the addresses do not leave this node for it": "las direcciones no dejan este nodo por ello",
    "this node leaves the addresses to {}, which has priority {}": "este nodo deja las direcciones a {}, que tiene prioridad {}",
    "the addresses move to {}, last heard with priority {}, if it preempts; {}": (
        "las direcciones pasan a {}, oído por última vez con prioridad {}, si desplaza al maestro; {}"
    ),
    "the addresses move if a backup has more than {}, and backups are not heard; {}": (
        "las direcciones se mueven si un respaldo tiene más de {}, y a los respaldos no se les oye; {}"
    ),
    "this node takes the addresses from {}, which has priority {}; {}": (
        "este nodo quita las direcciones a {}, que tiene prioridad {}; {}"
    ),
    "this node may take the addresses from {}, which has priority {}; {}": (
        "este nodo puede quitar las direcciones a {}, que tiene prioridad {}; {}"
    ),
    "open connections end then": "entonces se cortan las conexiones abiertas",
    "open connections go on if they are synchronised, but for those of FULLNAT": (
        "las conexiones abiertas siguen si están sincronizadas, salvo las de FULLNAT"
    ),
    "it ends no connection, and refuses none": "no corta ninguna conexión, ni rechaza ninguna",
    "a client's next connection may get another server": "la próxima conexión de un cliente puede ir a otro servidor",
    "asked once, and passed: the server is out of service now, and may come back": (
        "preguntada una vez, y superada: el servidor está ahora fuera de servicio, y puede volver"
    ),
    "on the ebpf plane open connections get the new lb_kind, and break: drain the server first": (
        "en el plano ebpf las conexiones abiertas reciben el nuevo lb_kind y se cortan: vacíe antes el servidor"
    ),
    "the quorum is there again, and clients get the real servers": "vuelve el quórum, y los clientes llegan a los servidores",
    "somebody has gone back to the former configuration": "alguien ha vuelto a la configuración anterior",
    "changes: {}, operations: {}": "cambios: {}, operaciones: {}",
    "no more clients go there, and open connections may end": (
        "no van más clientes allí, y las conexiones abiertas pueden cortarse"
    ),
    "nobody serves it here any more, and its open connections may end": (
        "aquí ya no lo atiende nadie, y sus conexiones abiertas pueden cortarse"
    ),
    "with lb_kind {} a server needs {}, which no check shows": (
        "con lb_kind {} un servidor necesita {}, y eso no lo muestra ninguna comprobación"
    ),
    "its route to the clients through the master": "su ruta hacia los clientes a través del maestro",
    "the virtual address without ARP, on one network with the directors": (
        "la dirección virtual sin ARP, en la misma red que los directores"
    ),
    "the virtual address, and the end of a tunnel": "la dirección virtual y el extremo de un túnel",
    "to serve clients that all have the director's address": "atender a clientes que tienen todos la dirección del director",
    "asked once, and passed": "se ha probado una vez, y pasa",
    "asked once, and failed ({}): the server is out of service while that lasts": (
        "se ha probado una vez, y falla ({}): el servidor queda fuera de servicio mientras dure"
    ),
    "every one of its servers fails a check": "todos sus servidores fallan una comprobación",
    "asked once ({}): an agent may change the weight": "se ha probado una vez ({}): un agente puede cambiar el peso",
    "cannot be asked before the reload ({})": "no se puede probar antes de la recarga ({})",
    "asked once, and had no result when the plan stopped waiting": (
        "se ha probado una vez, y no había resultado cuando el plan dejó de esperar"
    ),
    "not asked: if it fails, the server leaves the service": "sin probar: si falla, el servidor deja el servicio",
    "the server gets clients even if this check would fail": "el servidor recibe clientes aunque esta comprobación fallase",
    "What happens": "Lo que pasa",
    "Not known from here": "Lo que no se sabe desde aquí",
    "What does no harm": "Lo que no hace daño",
    "Findings of the file": "Hallazgos en el fichero",
    "Changes": "Cambios",
    "Operations": "Operaciones",
    "and {} more": "y {} más",
    "The reload would be refused: {reason}": "La recarga sería rechazada: {reason}",
    "The file says what is in use.": "El fichero dice lo que está en uso.",
    "is not in use, and the next reload or restart reads it": "no está en uso, y la próxima recarga o reinicio lo lee",
    # -- pages
    "{} ago": "hace {}",
    "This page has the latest events alone: relevo events --since has older ones.": (
        "Esta página solo tiene los últimos eventos: relevo events --since tiene los anteriores."
    ),
    "Until": "Hasta",
    "Actions": "Acciones",
    "Address": "Dirección",
    "Addresses": "Direcciones",
    "at most": "como máximo",
    "Back": "Volver",
    "Bytes in": "Bytes recibidos",
    "Bytes out": "Bytes enviados",
    "Change": "Cambio",
    "Client": "Cliente",
    "configuration": "configuración",
    "Connection synchronisation": "Sincronización de conexiones",
    "Connections": "Conexiones",
    "connections of the master are missing here": "faltan aquí conexiones del maestro",
    "data plane": "plano de datos",
    "Directors of this cluster": "Directores de este clúster",
    "Drain": "Vaciar",
    "Events": "Eventos",
    "every connection of the master is here": "todas las conexiones del maestro están aquí",
    "Expires in": "Caduca en",
    "Hand over": "Ceder",
    "Last hour": "Última hora",
    "Master": "Maestro",
    "Name": "Nombre",
    "New a second": "Nuevas por segundo",
    "New connections": "Conexiones nuevas",
    "No": "No",
    "None.": "Ninguno.",
    "None is heard: a master hears no backups, unless all have the same directors in global_defs.": (
        "No se oye ninguno: un maestro no oye a los de reserva, salvo que todos tengan los mismos directors en global_defs."
    ),
    "Nothing.": "Nada.",
    "Nothing was selected.": "No se ha elegido nada.",
    "On": "Seguir",
    "Only with": "Solo con",
    "Open": "Abiertas",
    "Other nodes": "Otros nodos",
    "Overview": "Resumen",
    "Pages": "Páginas",
    "Pages of this table": "Páginas de esta tabla",
    "Protocol": "Protocolo",
    "Quorum": "Quórum",
    "read": "leída",
    "Ready": "En servicio",
    "Real server": "Servidor real",
    "Real servers": "Servidores reales",
    "Reason": "Motivo",
    "Reload the configuration": "Recargar la configuración",
    "Scheduler": "Planificador",
    "Search": "Buscar",
    "Search everything": "Buscar en todo",
    "Search this page": "Buscar en esta página",
    "Selected servers": "Servidores elegidos",
    "Send a test alert": "Enviar un aviso de prueba",
    "Servers": "Servidores",
    "Sign in": "Entrar",
    "Sign out": "Salir",
    "Since": "Desde",
    "started": "arrancó",
    "State": "Estado",
    "Take back": "Recuperar",
    "Take out": "Retirar",
    "The node does not answer": "El nodo no responde",
    "The node does not answer: what is shown is old.": "El nodo no responde: lo que se ve es antiguo.",
    "There is none (any more).": "No existe (o ya no).",
    "This needs the write_token.": "Para esto hace falta el write_token.",
    "There is more.": "Hay más.",
    "This has changed meanwhile:": "Esto ha cambiado entretanto:",
    "This token is not known.": "Esa clave no es conocida.",
    "To the content": "Ir al contenido",
    "Token": "Clave",
    "Total": "Total",
    "Routes": "Rutas",
    "Virtual routers": "Routers virtuales",
    "Virtual server": "Servidor virtual",
    "Virtual servers": "Servidores virtuales",
    "Weight": "Peso",
    "What": "Qué",
    "What happened": "Qué ha pasado",
    "What is known": "Qué se sabe",
    "When": "Cuándo",
    "Why (others see it)": "Por qué (otros lo ven)",
    "Why, and what comes next": "Por qué, y qué viene después",
    "Yes": "Sí",
    # -- wiring
    "Wiring": "Cableado",
    "Every machine has one cable to the switch of its network, the thick line. Networks are taken to have 256 addresses.": (
        "Cada máquina tiene un cable al switch de su red, la línea gruesa. Se supone que cada red tiene 256 direcciones."
    ),
    "How the real servers are set up": "Cómo se preparan los servidores reales",
    "their default gateway is an address that moves with the master, and no client is on their own network.": (
        "su puerta de enlace es una dirección que se mueve con el maestro, y ningún cliente está en su misma red."
    ),
    "they have the virtual address on lo and do not answer ARP for it (arp_ignore 1, arp_announce 2), "
    "on a network with the directors.": (
        "tienen la dirección virtual en lo y no responden a ARP por ella (arp_ignore 1, arp_announce 2), "
        "en una red con los directores."
    ),
    "they have the virtual address on a tunnel interface, and may be anywhere.": (
        "tienen la dirección virtual en una interfaz de túnel, y pueden estar en cualquier parte."
    ),
    "nothing is needed: they answer to the directors.": "no hace falta nada: responden a los directores.",
    # -- questions
    "Give {server} no new connections?": "¿No dar conexiones nuevas a {server}?",
    "Take {server} out of service, and drop its connections?": "¿Retirar {server} del servicio y cortar sus conexiones?",
    "Put {server} back into service, as its checks say?": "¿Devolver {server} al servicio, según sus comprobaciones?",
    "Hand {instance} over to another node?": "¿Ceder {instance} a otro nodo?",
    "Let this node take {instance} back?": "¿Dejar que este nodo recupere {instance}?",
    "Read the configuration again?": "¿Leer la configuración de nuevo?",
    "Send an alert that says only that alerts arrive?": "¿Enviar un aviso que solo dice que los avisos llegan?",
    "Open connections there: {active}.": "Conexiones abiertas allí: {active}.",
    "{count} servers remain, with weight {weight}.": "Quedan {count} servidores, con peso {weight}.",
    "That is less than the quorum: {service} goes down.": "Es menos que el quórum: {service} cae.",
    # -- problems
    "All is well.": "Todo va bien.",
    "All is well as far as is known. Servers not checked yet": "Todo va bien, hasta donde se sabe. Servidores sin comprobar",
    "Problems": "Problemas",
    "More problems": "Más problemas",
    "has no virtual router, server or route: this node does nothing": (
        "no tiene routers, servidores ni rutas: este nodo no hace nada"
    ),
    "does not answer": "no responde",
    "fails: nothing new is forwarded": "falla: no se reenvía nada nuevo",
    "is in FAULT": "está en FAULT",
    "may have two masters": "puede tener dos maestros",
    "is down": "ha caído",
    "is answered by its sorry server": "lo atiende su servidor de disculpas",
    "lacks servers": "tiene menos servidores",
    "is under attack, and its shield is up": "sufre un ataque, y su escudo está activo",
    "refuses sources above their limits": "rechaza orígenes que superan sus límites",
    "was refused at the last reload: the former one counts": "fue rechazada en la última recarga: cuenta la anterior",
    "do not leave": "no salen",
    "gives no usable answer": "no da una respuesta útil",
    "fails: a takeover would lose connections": "falla: un relevo perdería conexiones",
    "cannot be told what to announce": "no se entera de qué anunciar",
    "is silent: if this node fails, it may not take over": "calla: si este nodo falla, puede que no tome el relevo",
    "takes no adverts: if this node fails, it may not take over": (
        "no recibe anuncios: si este nodo falla, puede que no tome el relevo"
    ),
    "is not complete: a takeover now would lose connections": "no está completa: un relevo ahora perdería conexiones",
    "has other services than this node": "tiene otros servicios que este nodo",
    "must be replaced": "hay que reemplazarlo",
    "is starting: whether it is well is not known yet": "está arrancando: aún no se sabe si está bien",
    "has what the daemon may not read": "tiene algo que el demonio no puede leer",
    "has errors, and is used in part only": "tiene errores, y solo se usa en parte",
    "has orders that cannot be read: their servers may be in service": (
        "tiene órdenes que no se pueden leer: sus servidores pueden estar en servicio"
    ),
    "give them again, or any other": "vuelva a darlas, o dé cualquier otra",
    "has wrong lines": "tiene líneas erróneas",
    "mend the list, and reload": "corrija la lista y recargue",
    "lets nobody in": "no deja entrar a nadie",
    "end it with relevo access forget, or mend the deny_file": "termínelo con relevo access forget, o corrija el deny_file",
    "every {} client is denied": "se deniega a todos los clientes {}",
    "has adverts that do not arrive, and beats alone decide": "tiene anuncios que no llegan, y solo deciden los latidos",
    "let VRRP pass between the directors": "deje pasar VRRP entre los directores",
    "runs, but beats fail, and adverts alone decide": "funciona, pero fallan los latidos, y solo deciden los anuncios",
    "let UDP port 8850 pass between the directors": "deje pasar el puerto UDP 8850 entre los directores",
    "is lost and not fenced: this node does not take over": "se ha perdido y no está aislado: este nodo no toma el relevo",
    "mend or remove fence_script, and reload": "arregle o quite fence_script, y recargue",
    "is not in force": "no está en vigor",
    "does not run as it should": "no se ejecuta como debería",
    "cannot be written: a restart would lose orders and alerts": "no se puede escribir: un reinicio perdería órdenes y alertas",
    "fails: dashboard, API and metrics may not answer": "falla: el panel, la API y las métricas pueden no responder",
    "comes and goes": "va y viene",
    "has a tracker that fails": "vigila algo que falla",
    "is this node's own address, and another host's too": "es la dirección propia de este nodo, y también la de otro equipo",
    "cannot reach its neighbours": "no llega a sus vecinos",
    "hears a flood of adverts": "recibe una avalancha de anuncios",
    "has the virtual_router_id of another cluster": "tiene el virtual_router_id de otro clúster",
    "is shut down, and its last verdict counts": "está apagada, y vale su último veredicto",
    "may soon drop the signed adverts of its peer": "pronto puede descartar los anuncios firmados de su par",
    "is refused by the kernel": "es rechazado por el núcleo",
    "does not do all that the file asks for": "no hace todo lo que pide el archivo",
    "cannot run: nobody looks at what it guards": "no se puede ejecutar: nadie mira lo que vigila",
    "is announced to nobody": "no se anuncia a nadie",
    "are refused, and lost": "se rechazan, y se pierden",
    "has a script that failed": "tiene un script que falló",
    "gets no events to its reader": "no lleva los eventos a su lector",
    "the servers at {} fail": "fallan los servidores de {}",
    "{} is master too: its adverts come, and it hears none of this node": (
        "{} también es maestro: llegan sus anuncios, y él no oye los de este nodo"
    ),
    "{} uses {} too": "{} también usa {}",
    "its state has changed {} times or more within {}": "su estado cambió {} veces o más en {}",
    "it has died {} times or more within {}": "murió {} veces o más en {}",
    "{} ({} in all)": "{} ({} en total)",
    "a firewall refuses the adverts, and it may be master too": (
        "un cortafuegos rechaza los anuncios, y puede ser maestro también"
    ),
    # -- what to do about a problem
    "give it to the daemon's user, and restart": "déselo al usuario del demonio y reinicie",
    "mend the file, and reload": "corrija el archivo y recargue",
    "mend the cause, and reload": "corrija la causa y recargue",
    "the log says why; one that hangs is replaced when it is killed": (
        "el registro dice por qué; si está colgado, mátelo y se reemplaza"
    ),
    "give the daemon what it lacks, and restart it": "dé al demonio lo que le falta y reinícielo",
    "make room, or mend its mode": "haga sitio, o corrija sus permisos",
    "mend it, and reload": "corríjalo y recargue",
    "let VRRP pass between the two, or take the address from the other": (
        "deje pasar VRRP entre ambos, o quite la dirección al otro"
    ),
    "give one of them another address": "dé otra dirección a uno de los dos",
    "look at the routes and the firewall of this node": "mire las rutas y el cortafuegos de este nodo",
    "find the sender": "busque al emisor",
    "give one of them another number": "dé a uno de ellos otro número",
    "switch it on at the neighbour, or remove it": "enciéndala en el vecino, o quítela",
    "use NTP on both": "use NTP en ambos",
    "mend the cause: it is tried again by itself": "corrija la causa: se reintenta solo",
    "its last good answer counts until the source is mended": "vale su última respuesta buena hasta que se corrija la fuente",
    "see that it runs, and at which socket": "compruebe que se ejecuta, y en qué socket",
    "this ends when one is accepted": "esto termina cuando se acepte una",
    "do its work by hand; this ends with the next change of state": (
        "haga su trabajo a mano; esto termina con el próximo cambio de estado"
    ),
    "mend the pipe or its script": "corrija la tubería o su script",
    # -- why a virtual router is as it is
    "{state} for {time}: {reason}.": "{state} desde hace {time}: {reason}.",
    "Its priority is {priority} = {sum}.": "Su prioridad es {priority} = {sum}.",
    "Its priority is {priority}.": "Su prioridad es {priority}.",
    "Its priority is 1 while something fails here, so that a node that is well takes over.": (
        "Su prioridad es 1 mientras algo falle aquí, para que tome el relevo un nodo sano."
    ),
    "It stays master until it fails, or hears an advert of higher priority.": (
        "Sigue de maestro hasta que falle u oiga un anuncio de mayor prioridad."
    ),
    "If it falls silent, other nodes take over; one with the same settings does so after {time}.": (
        "Si calla, otros nodos toman el relevo; uno con los mismos ajustes lo hace tras {time}."
    ),
    "The master is {master}, with priority {priority}.": "El maestro es {master}, con prioridad {priority}.",
    "It takes over soon, because its own priority is higher.": "Pronto toma el relevo, porque su propia prioridad es mayor.",
    "If the master falls silent, it takes over {time} after the last advert.": (
        "Si el maestro calla, toma el relevo {time} después del último anuncio."
    ),
    "It has heard no master yet, and takes over if none is heard for {time}.": (
        "Aún no ha oído a ningún maestro; toma el relevo si no oye a ninguno durante {time}."
    ),
    "Adverts of {source} are dropped, the last one {time} ago: {reason}.": (
        "Se descartan los anuncios de {source}, el último hace {time}: {reason}."
    ),
    "It may be master too: relevo pair compares the files of both.": (
        "Puede que también sea maestro: relevo pair compara los ficheros de ambos."
    ),
    "It takes part again when this is over: {faults}.": "Vuelve a participar cuando esto acabe: {faults}.",
    "It does not take over from the master of lower priority: nopreempt.": (
        "No releva al maestro de menor prioridad: nopreempt."
    ),
    "It does not take over, because it was handed over; relevo failover {name} --back ends that.": (
        "No toma el relevo porque fue cedido; relevo failover {name} --back acaba con eso."
    ),
    "It does not take over yet: its data plane is not ready.": "Aún no toma el relevo: su plano de datos no está listo.",
    "It does not take over yet: it has not every connection of the master.": (
        "Aún no toma el relevo: no tiene todas las conexiones del maestro."
    ),
    "It does not take over yet: preempt_delay.": "Aún no toma el relevo: preempt_delay.",
    "track_{kind} {name} is down, which is a fault.": "track_{kind} {name} ha caído, y eso es un fallo.",
    "track_{kind} {name} is up, which is a fault.": "track_{kind} {name} está activo, y eso es un fallo.",
    "track_{kind} {name} has the number {number}, which is a fault.": "track_{kind} {name} vale {number}, y eso es un fallo.",
    "track_{kind} {name} is unknown, and not counted.": "track_{kind} {name} se desconoce y no cuenta.",
    # -- why a route is as it is
    "{neighbours} are told that traffic for {prefix} may come here.": (
        "{neighbours} saben que el tráfico de {prefix} puede venir aquí."
    ),
    "No neighbour is told so far.": "Aún no lo sabe ningún vecino.",
    "It is announced when this is over: {reason}.": "Se anuncia cuando esto acabe: {reason}.",
    # -- why a virtual server is as it is
    "The data plane fails: {reason}.": "El plano de datos falla: {reason}.",
    "{state} for {time}: its servers have weight {weight}, the quorum is {quorum}.": (
        "{state} desde hace {time}: sus servidores pesan {weight}, el quórum es {quorum}."
    ),
    "It takes no connections yet: it waits for the first results of its checks.": (
        "Aún no acepta conexiones: espera los primeros resultados de sus comprobaciones."
    ),
    "The sorry server answers.": "Responde el servidor de disculpas.",
    "The servers that are left answer: it has no sorry server.": (
        "Responden los servidores que quedan: no tiene servidor de disculpas."
    ),
    "It said {time} ago how it is: {state}.": "Dijo hace {time} cómo está: {state}.",
    "It last took over {time} ago: {reason}.": "Tomó el relevo por última vez hace {time}: {reason}.",
    "It gets no new connections: {reason}.": "No recibe conexiones nuevas: {reason}.",
    "Clients do not come to this node: {name} is {state} here.": "Los clientes no llegan a este nodo: aquí {name} es {state}.",
    "The firewall of this host has dropped first packets ({count} in all); when is not known.": (
        "El cortafuegos de esta máquina ha descartado primeros paquetes ({count} en total); no se sabe cuándo."
    ),
    "The firewall of this host has dropped no first packet for {time} ({count} before that).": (
        "El cortafuegos de esta máquina no descarta ningún primer paquete desde hace {time} ({count} antes)."
    ),
    "It is not in the file: Relevo does not check its servers, and relevo ipvsadm -L -n lists them.": (
        "No está en el fichero: Relevo no comprueba sus servidores, y relevo ipvsadm -L -n los muestra."
    ),
    "It is the kernel's, and a reload leaves it alone.": "Es del núcleo, y una recarga no lo toca.",
    "It was added by relevo ipvsadm, and does not outlast a restart of the daemon or its balancer.": (
        "Se añadió con relevo ipvsadm, y no sobrevive a un reinicio del demonio o de su balanceador."
    ),
    "The firewall of this host drops first packets, of whichever clients ({count} in all, the last {time} ago): "
    "nft list ruleset.": (
        "El cortafuegos de esta máquina descarta primeros paquetes, de los clientes que sean ({count} en total, "
        "el último hace {time}): nft list ruleset."
    ),
    "Nobody answers: it has no sorry server.": "Nadie responde: no tiene servidor de disculpas.",
    "Its shield goes up when unknown clients send more than {above} SYNs a second; now it is {rate}.": (
        "Su escudo se activa cuando clientes desconocidos envían más de {above} SYN por segundo; ahora son {rate}."
    ),
    "Its shield has been up for {time}: unknown clients, who send {rate} SYNs a second, must first prove their address.": (
        "Su escudo está activo desde hace {time}: los clientes desconocidos, que envían {rate} SYN por segundo, "
        "deben probar antes su dirección."
    ),
    "Sources above their limits get no new connections, most often {named}.": (
        "Los orígenes que superan sus límites no reciben conexiones nuevas, sobre todo {named}."
    ),
    "It does not listen: {reason}.": "No escucha: {reason}.",
    "{count} of {all} servers get no new connections: {named}.": (
        "{count} de {all} servidores no reciben conexiones nuevas: {named}."
    ),
    # -- why a real server is as it is
    "Its certificate for {name} is valid from {begins} to {ends}.": "Su certificado para {name} vale del {begins} al {ends}.",
    "{state} for {time}.": "{state} desde hace {time}.",
    "It is not in the file, but comes from {source}.": "No está en el fichero: viene de {source}.",
    "It is the sorry server: it answers while the quorum is missing.": (
        "Es el servidor de disculpas: responde mientras falta el quórum."
    ),
    "An administrator said {order} (relevo server), whatever its checks say.": (
        "Un administrador dijo {order} (relevo server), digan lo que digan sus comprobaciones."
    ),
    "Drained by {who}, {time} ago{reason}.": "Vaciado por {who}, hace {time}{reason}.",
    "Taken out of service by {who}, {time} ago{reason}.": "Retirado del servicio por {who}, hace {time}{reason}.",
    "Given {order} by {who}, {time} ago{reason}.": "{order}, por orden de {who}, hace {time}{reason}.",
    "It stays so, whatever its checks say; relevo server … ready ends that.": (
        "Sigue así, digan lo que digan sus comprobaciones; relevo server … ready lo termina."
    ),
    "Its checks fail, but it stays: too many others do (max_unavailable).": (
        "Sus comprobaciones fallan, pero se queda: fallan demasiados otros (max_unavailable)."
    ),
    "It came back lately, and its weight grows (slow_start).": "Volvió hace poco y su peso va creciendo (slow_start).",
    "The data plane gives it weight {weight}; the file says {declared}. It has {active} connections.": (
        "El plano de datos le da peso {weight}; el fichero dice {declared}. Tiene {active} conexiones."
    ),
    "It is not in the data plane, and gets no connections.": "No está en el plano de datos y no recibe conexiones.",
    "{kind} {target} was {result}. Its verdict stays.": "{kind} {target}: {result}. Su veredicto se mantiene.",
    "{kind} has not run yet.": "{kind} aún no se ha ejecutado.",
    "{kind} {target} succeeded {time} ago: {result}.": "{kind} {target} fue bien hace {time}: {result}.",
    "{kind} {target} fails, {failures} times in a row, last {time} ago: {result}.": (
        "{kind} {target} falla, {failures} veces seguidas, la última hace {time}: {result}."
    ),
    # -- reasons
    "not started": "no ha arrancado",
    "resumed after a restart of the worker": "sigue tras un reinicio de su proceso",
    "owner of the address": "dueño de la dirección",
    "recovered": "recuperado",
    "with its sync group": "con su grupo",
    "no advert received for {}": "ningún anuncio en {}",
    "master {} was silent for {}: {}": "el maestro {} calló durante {}: {}",
    "master {} gave it up: {}": "el maestro {} lo dejó: {}",
    "it was handed over or is in FAULT, or its daemon has stopped or died": (
        "se cedió o está en FAULT, o su demonio se paró o murió"
    ),
    "it died, or is cut off": "ha muerto o está aislado",
    "its host does not answer either: it is down, or cut off": "su máquina tampoco responde: está caída o aislada",
    "its host answers: its daemon died, or its adverts are filtered": (
        "su máquina responde: su demonio ha muerto o se filtran sus anuncios"
    ),
    "its host answers that no program there takes adverts": "su máquina responde que allí ningún programa acepta anuncios",
    "its daemon kept running, but its adverts did not arrive": "su demonio seguía en marcha, pero sus anuncios no llegaban",
    "it is back, and its daemon never ended: it was cut off, or stood still": (
        "ha vuelto y su demonio nunca terminó: estuvo aislado o congelado"
    ),
    "handed over by {}": "cedido por {}",
    "stopped by {}": "parado por {}",
    "the signal {}": "la señal {}",
    "it went into FAULT: {}": "pasó a FAULT: {}",
    "its daemon was killed, or crashed": "mataron a su demonio, o este falló",
    "its machine went down without a stop": "su máquina cayó sin una parada",
    "relevo server said {}": "relevo server dijo {}",
    "it is declared with weight 0": "está declarado con peso 0",
    "{} has set its weight to 0": "{} ha puesto su peso a 0",
    "the service waits for the first results of its checks": "el servicio espera los primeros resultados de sus comprobaciones",
    "the quorum is missing (weight {} of {}), so the sorry server answers instead": (
        "falta el quórum (peso {} de {}), así que responde el servidor de disculpas"
    ),
    "the data plane has not taken it": "el plano de datos no lo ha aceptado",
    "it has reached its uthreshold of {} connections": "ha alcanzado su uthreshold de {} conexiones",
    "lb_algo {} prefers {}, which has more weight": "lb_algo {} prefiere {}, que pesa más",
    "it is the sorry server, and the quorum is there": "es el servidor de disculpas y hay quórum",
    "this process was stalled for {}: another has taken over": "este proceso estuvo parado {}: otro ha tomado el relevo",
    "{} has only priority {}": "{} solo tiene prioridad {}",
    "{} has priority {}": "{} tiene prioridad {}",
    "forward by {}: earlier events have its former times": "adelantado {}: los eventos anteriores conservan la hora de antes",
    "back by {}: earlier events have its former times": "atrasado {}: los eventos anteriores conservan la hora de antes",
    "handed over to {} by {}": "cedido a {} por {}",
    "handed over to {}": "cedido a {}",
    "interface {} is down": "la interfaz {} está caída",
    "interface {} does not exist": "la interfaz {} no existe",
    "vrrp_script {} fails": "vrrp_script {} falla",
    "it hears neither most directors nor a witness": "no oye a la mayoría de los directores ni a un testigo",
    "{} reaches more of the clients' side": "{} alcanza mejor el lado de los clientes",
    "{} is not heard on the link, and reaches less of the clients' side": (
        "{} no se oye en el enlace, y alcanza peor el lado de los clientes"
    ),
    "{} is not heard on the link, and may not reach the clients": "{} no se oye en el enlace, y quizá no alcance a los clientes",
    "{} is master, and hears nothing of this node": "{} es maestro, y no oye nada de este nodo",
    "none come from {}, which is master": "no llega ninguno de {}, que es maestro",
    "{} gets none from this node": "{} no recibe ninguno de este nodo",
    "{} serves too, as neither reaches a witness or a neighbour": "{} sirve también, pues ninguno alcanza a un testigo o vecino",
    "none arrive here": "no llega ninguno",
    "it gets none from this node": "no recibe ninguno de este nodo",
    "they take more than {} there and back, or those of this node do not arrive": (
        "tardan más de {} en ir y volver, o no llegan los de este nodo"
    ),
    "another member of the sync group is in FAULT": "otro miembro del grupo está en FAULT",
    "connection refused": "conexión rechazada",
    "connection reset": "conexión cortada",
    "local error": "error local",
    "no answer within {}": "sin respuesta en {}",
    "script failed": "el script ha fallado",
    "timeout": "sin respuesta a tiempo",
    "too large": "demasiado largo",
    "unreachable": "inalcanzable",
    "wrong reply": "respuesta equivocada",
    "{} of {} servers fail": "fallan {} de {} servidores",
    "{} taken out by relevo server": "{} retirados con relevo server",
    "it has no servers": "no tiene servidores",
    "too little weight": "demasiado poco peso",
    "adverts of {} are dropped": "se descartan los anuncios de {}",
    "{} waiting": "{} en espera",
    "connections of {} are missing here": "faltan aquí conexiones de {}",
    "no master is heard": "no se oye a ningún maestro",
    "no program there speaks VRRP": "allí ningún programa habla VRRP",
    "the host does not answer": "la máquina no responde",
    "it ended on {}": "caducó el {}",
    "it ends on {}": "caduca el {}",
    "it is not valid before {}": "no vale antes del {}",
    "{}; shown by {}": "{}; en {}",
    "{} and {}": "{} y {}",
    "stopped": "parado",
    "{} changed": "ha cambiado {}",
    "waits for the first result of {}": "espera el primer resultado de {}",
    "added to the configuration": "añadido a la configuración",
    "removed from the configuration": "quitado de la configuración",
    "its failed check was removed": "se ha quitado la comprobación que fallaba",
    "its virtual server was removed": "se ha quitado su servidor virtual",
    "not checked yet": "aún sin comprobar",
    "not asked: {}": "no se preguntó: {}",
    "{}; no news: {}": "{}; sin novedad: {}",
    "{} is master too: adverts do not pass between them": "{} también es maestro: no pasan anuncios entre ellos",
    "interface {} is up": "la interfaz {} está activa",
    "vrrp_script {} succeeds": "vrrp_script {} funciona",
    "vrrp_track_process {} has no quorum": "vrrp_track_process {} no tiene quórum",
    "vrrp_track_process {} has its quorum": "vrrp_track_process {} tiene su quórum",
    "bfd_instance {} is down": "bfd_instance {} está caída",
    "bfd_instance {} is up": "bfd_instance {} está activa",
    "virtual server {} has no quorum": "el servidor virtual {} no tiene quórum",
    "virtual server {} has its quorum": "el servidor virtual {} tiene su quórum",
    "the number in track_file {} means FAULT": "el número de track_file {} significa FAULT",
    "no unicast_peer is named, and unicast_fault_no_peer is given": (
        "no se nombra ningún unicast_peer y unicast_fault_no_peer está puesto"
    ),
    "key {} of auth_hmac cannot be read from its file": "no se puede leer la clave {} de auth_hmac de su fichero",
    "adverts cannot be sent: {}": "no se pueden enviar anuncios: {}",
}
